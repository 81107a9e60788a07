"""Encodes values by their declared types, and converts them between builds. Begin with `_values`."""
