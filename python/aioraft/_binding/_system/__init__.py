"""What differs between systems: `files`, `machine`, `page_cache`, `serving`, `signals`, `text`, `windows`."""
