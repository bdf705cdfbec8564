"""Pure functions that compute actions and statuses from the observed state and the current time."""
