"""The commands that show and change a running cluster. `_peer_status` calls all members, and `_keyboard` serves `top`."""
