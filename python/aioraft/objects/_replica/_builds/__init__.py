"""What the members' builds know, and so what this node may propose.

| module | what |
|---|---|
| `_agreement` | writes this node's note, and chooses the version of a command |
| `_known_commands`, `_logged_types` | the commands and types of each member |
| `_registrar`, `_field_changes` | judge new objects and shapes, and enter them into the catalog |
| `_waiting_commands` | shows operators the calls that wait for a build |
"""
