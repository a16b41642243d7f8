# Build it from the root of the repository, after `make wheel`. compose.yaml does that.
FROM python:3.15-slim
# psycopg brings PostgreSQL's client library.
RUN --mount=source=dist,target=/dist pip install --no-cache-dir /dist/*-abi3-*.whl "psycopg[binary]"
RUN useradd --uid 10001 leveret
WORKDIR /app
COPY examples/docker/tasks.py .
USER leveret
ENV LEVERET_LOG_FORMAT=json
# No shell runs in between, so the worker gets SIGTERM itself.
ENTRYPOINT ["leveret"]
CMD ["worker", "tasks:app", "--processes", "2", "--preload", "--health", ":8080"]
