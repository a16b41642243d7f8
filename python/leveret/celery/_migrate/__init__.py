"""`leveret celery migrate`: moves waiting jobs from Celery's broker to Leveret's, and back (ADR 85)."""
