// Handles the stream ORDERS in JavaScript, in order per customer: orders.<customer>.new.
// Up to 32 customers are served at a time. Start it as often as you like. The processes share the customers:
//   fabric-node pipe -k shop -- node consumer.js
const write = (line) => process.stdout.write(JSON.stringify(line) + "\n"); // stdout is for fabric-node; log to stderr

async function bill(customer, order, signal) {
  signal.throwIfAborted(); // pass signal on to fetch, or to your database
  console.error("billed", customer, order.item);
}

const running = new Map(); // by re

async function handle(event) {
  const abort = new AbortController();
  running.set(event.re, abort);
  try {
    await bill(event.key, JSON.parse(event.data), abort.signal);
    write({ op: "done", re: event.re });
  } catch (error) { // the message is redelivered, and is skipped after 3 attempts
    write({ op: "done", re: event.re, error: String(error) });
  }
  running.delete(event.re);
}

write({ op: "consume", id: "start", stream: "ORDERS", key_token: 2, workers: 32, attempts: 3 });
require("readline").createInterface({ input: process.stdin }).on("line", (line) => {
  const event = JSON.parse(line);
  if (event.type === "message" && event.stream) handle(event);
  if (event.type === "cancel") running.get(event.re)?.abort();
  if (event.type === "failed" || (event.id === "start" && event.error)) {
    console.error(event.error.message);
    process.exit(1);
  }
});
