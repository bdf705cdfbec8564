"""Takes the engine through elections, restores, maintenance and planned restarts."""
