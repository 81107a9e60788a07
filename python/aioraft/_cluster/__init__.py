"""Nodes, clients, groups and workers: how they start, find their members, and close."""
