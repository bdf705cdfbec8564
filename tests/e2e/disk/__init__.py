"""Power loss and I/O errors, simulated underneath a real broker. These tests need a C compiler."""
