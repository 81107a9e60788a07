"""Replays a simulation's logs in a new process, with other string hashes and another time zone.

Python seeds `hash` of strings per process, but all replicas of a simulation share one process. So results that depend
on hashes are equal there, but would differ in a real cluster.

The new process gets only the factory and the logs. It runs neither pytest nor the test, and so no fixture or plugin.

| module | job |
|---|---|
| `_comparison` | starts the processes, and decides what their differences prove |
| `_messages` | defines what is sent to such a process, and what comes back |
| `_pickling` | pickles a factory, even if it is a lambda or a class inside a test |
| `_replay` | is the program of such a process |
| `_sandbox` | keeps that program away from files, databases and the network |
"""
