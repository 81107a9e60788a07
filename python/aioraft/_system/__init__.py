"""What differs between Unix and Windows for several modules: `files`, `signals`, and calls of `windows` itself."""
