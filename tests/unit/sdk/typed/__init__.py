"""Sample programs that test_public.py checks with mypy."""
