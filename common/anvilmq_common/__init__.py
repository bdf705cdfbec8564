"""Internal code shared by the broker, the operator and the SDK. It uses only the standard
library.
"""
