"""The streaming RPCs: AddJobStream and worker sessions."""
