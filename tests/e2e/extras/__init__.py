"""Each extra, installed alone."""
