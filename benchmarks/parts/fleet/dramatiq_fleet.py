"""Dramatiq on RabbitMQ, with confirms and without results. As a program, this file is the sender."""

import dramatiq
import sleeping
from dramatiq.brokers.rabbitmq import RabbitmqBroker

dramatiq.set_broker(RabbitmqBroker(url=sleeping.URL, confirm_delivery=True))
plain = dramatiq.actor(sleeping.sleep)

if __name__ == "__main__":
    sleeping.serve(lambda _kind, jobs: [plain.send(*job) for job in jobs])
