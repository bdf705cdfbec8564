"""Multi-step work that commands delegate, such as paging, waiting and bulk loading."""
