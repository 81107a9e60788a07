"""Background loops, such as `Queue.consume`, and how they run the application's handlers."""
