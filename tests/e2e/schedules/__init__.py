"""Schedule tests against a broker process."""
