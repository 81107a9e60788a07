"""The cost of each layer, and the counts that CI checks."""
