"""Random histories of schedules that wait for each other (rule 6.23)."""
