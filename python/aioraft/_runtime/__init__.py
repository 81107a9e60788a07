"""What the other layers need of the event loop, and of the machine."""
