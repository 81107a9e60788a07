"""*Custom classes*: the replicated classes of the application, and all other objects that are outside of the registry.

Their commands are the application's code, so every replica must decode their state with its own build's types. A
command therefore waits until every member can hold its arguments (rule E5), and a new build converts the state once.

| module | job |
|---|---|
| `_registry_eligibility` | decides which classes are custom ones, and which can enter the registry |
| `_types` | encodes the types of one class, and decodes those of another build |
| `_cross_build_decoding` | reads the state and the arguments that another build has written |
| `_types_by_node` | records which member runs which types, and so which builds may have written an entry |
| `_argument_losses` | checks whether another build can hold the arguments of a call |
| `_methods` | lists the commands of this build, in each version and after each number of migrations |
| `_subclass_instances` | keeps the instances of subclasses in an object's fields through a snapshot |
| `_initial_fields` | keeps the initial values of objects, which the first build to announce them decides |
"""
