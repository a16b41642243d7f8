"""A worker's HTTP endpoints: health checks and Prometheus."""
