"""What only former releases need."""
