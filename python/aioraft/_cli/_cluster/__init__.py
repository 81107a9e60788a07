"""The commands that show and change a running cluster. `_others` calls all members, and `_keyboard` serves `top`."""
