"""Trees of dependent jobs, and the templates that produce them."""
