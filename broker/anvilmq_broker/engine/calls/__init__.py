"""Holds back, splits and resumes the calls that cannot finish at once."""
