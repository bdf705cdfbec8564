"""Job specs, attempts and flow requests, which the public job and flow modules build on."""
