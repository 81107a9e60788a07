"""Forms that former releases use. They are translated here, so that other modules know today's forms only.

| module | what |
|---|---|
| `errors` | errors, as released nodes send them and released clients read them |
| `checks` | keeps the check of a replay readable after a rollback |
"""
