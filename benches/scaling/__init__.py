"""How time and memory grow with data, groups and log length."""
