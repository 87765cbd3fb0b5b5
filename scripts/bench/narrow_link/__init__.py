"""The trials of slow_member.py."""
