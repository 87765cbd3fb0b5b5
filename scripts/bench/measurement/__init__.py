"""The sections of measure.py, their raw results, and the tables that are generated from them."""
