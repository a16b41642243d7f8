"""What the command line, the dashboard and the metrics ask of a broker.

They get typed jobs, queues and workers from here. Only this layer knows what brokers differ in (`brokers.py`), and
how one queue is spread over several of the broker's (`_base/queue_names.py`).
"""
