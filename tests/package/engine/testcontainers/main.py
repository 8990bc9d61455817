"""See ../testcontainers.sh."""

import subprocess
import sys

from testcontainers.community.kafka import KafkaContainer

kafka = KafkaContainer("ottla:8.0.0").with_kraft().start(timeout=600)
try:
    subprocess.run([*sys.argv[1:], kafka.get_bootstrap_server()], check=True)
finally:
    kafka.stop()
