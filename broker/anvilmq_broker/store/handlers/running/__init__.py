"""Starts, tracks and ends the attempts of jobs."""
