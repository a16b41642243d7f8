"""What Celery has for other libraries, under its names."""
