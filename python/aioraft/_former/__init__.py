"""What only former releases need: the names of their `modules`, and the forms of their `errors`."""
