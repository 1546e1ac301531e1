"""What a server breaks when a drill asks for it. Nothing here is used unless `drills.enabled` is set."""
