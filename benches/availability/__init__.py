"""Downtime after a failure, and latency between distant nodes."""
