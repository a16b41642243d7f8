"""What Celery has for Django, under its names."""
