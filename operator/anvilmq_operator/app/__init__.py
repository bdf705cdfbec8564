"""Process lifecycle, kopf integration and health probes."""
