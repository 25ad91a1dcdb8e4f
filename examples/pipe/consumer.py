# Handles the stream ORDERS in Python, in order per customer: orders.<customer>.new.
# Start it as often as you like. The processes share the customers:
#   fabric-node pipe -k shop -- python3 consumer.py
import json
import sys


def write(**line):
    print(json.dumps(line), flush=True)  # stdout is for fabric-node; log to stderr


def bill(customer, order):
    print("billed", customer, order["item"], file=sys.stderr, flush=True)


write(op="consume", id="start", stream="ORDERS", key_token=2, workers=1, attempts=3)
for line in sys.stdin:
    event = json.loads(line)
    if event["type"] == "message" and "stream" in event:
        try:
            bill(event["key"], json.loads(event["data"]))
            write(op="done", re=event["re"])
        except Exception as error:  # the message is redelivered, and is skipped after 3 attempts
            write(op="done", re=event["re"], error=repr(error))
    elif event["type"] == "failed" or event.get("id") == "start" and "error" in event:
        sys.exit(event["error"]["message"])
