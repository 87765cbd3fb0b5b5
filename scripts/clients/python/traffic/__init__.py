"""Records who gets traffic after each short sequence of steps. `table.txt` explains how to read the result."""
