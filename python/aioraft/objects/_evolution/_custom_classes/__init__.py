"""*Own classes*: the replicated classes of the application, and all other objects that are outside of the registry.

Their commands are the application's code, so every replica must decode their state with its own build's types. A
command therefore waits until every member can hold its arguments (rule E5), and a new build converts the state once.

| module | what |
|---|---|
| `_classification` | which classes count as own ones, and which can enter the registry |
| `_types` | the types of one class, in this build and as another build has encoded them |
| `_build_reader` | reads the state and the arguments that another build has written |
| `_member_types` | which member runs which types, and so who may have written an entry |
| `_argument_losses` | whether another build can hold the arguments of a call |
| `_methods` | the commands of this build, in each version and after each number of migrations |
| `_initial_fields` | the initial values of objects, which the first build to announce them decides |
"""
