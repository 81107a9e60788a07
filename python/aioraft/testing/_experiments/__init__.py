"""What all fixtures share: when two values or states are equal, and the experiments on new instances of a state.

Attributes may differ for good reasons, as caches, counters and lazily built indexes do. So a difference is reported
only with evidence that it matters: a snapshot saves it, or a result or an answer shows it.

| module | job |
|---|---|
| `_values` | freezes values, and finds where two of them differ |
| `_states` | lists the attributes of a state machine and of replicated objects |
| `_calls` | describes commands and queries |
| `_instances` | makes and drives new instances, outside a node |
| `_saved_state` | decides whether two replicas have the same state |
| `_behavior` | observes what an instance does with further commands and queries |
| `_restore_check` | compares restored instances with one that has applied the log |
| `_shared_state` | finds state that all instances share |
| `_isolation` | keeps an experiment from failing or blocking the test |
"""
