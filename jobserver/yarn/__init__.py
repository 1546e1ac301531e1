"""The server's side of YARN: tags for its applications, their cleanup, and diagnostics for starts that wait."""
