"""What passes between Python and the core, and between Python peers: entries, outcomes, the status."""
