"""What Leveret adds to `manage.py`."""
