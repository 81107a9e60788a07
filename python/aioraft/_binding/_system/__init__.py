"""What differs between Unix and Windows for several modules: `files`, `machine`, `serving`, `signals`, `windows`."""
