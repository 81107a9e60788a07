"""What differs between Unix and Windows for several modules: `files`, `serving`, `signals`, and calls of `windows`."""
