// Three nodes with the traffic of a small shop: busy and stuck queues, dead letters, stored events and bindings.
import { once } from "node:events";
import { createServer } from "node:http";
import { startBroker, until } from "./broker.js";

export const times = (count, make) => Array.from({ length: count }, (_, index) => make(index));

export function order(index) {
  const items = [{ sku: ["espresso", "grinder", "kettle"][index % 3], quantity: 1 + (index % 4) }];
  return {
    body: JSON.stringify({ order: 48_200 + index, customer: `c-${(index * 7919) % 1000}`, paid: true, items }),
    tags: { region: index % 3 === 0 ? "us" : "eu" },
  };
}

export async function startShop() {
  const warehouse = createServer((request, response) => {
    request.resume();
    response
      .writeHead(request.url === "/invoices" ? 200 : 422)
      .end(request.url === "/invoices" ? "{}" : "unknown postal code");
  });
  await once(warehouse.listen(0, "127.0.0.1"), "listening");
  warehouse.unref();
  const binding = (name, channel, settings) => ({
    name,
    ...settings,
    source: { kind: "kubemq.queue", properties: { channel } },
    target: { kind: "http", properties: { url: `http://127.0.0.1:${warehouse.address().port}/${channel}` } },
  });
  const bindings = [
    binding("billing", "invoices"),
    binding("warehouse", "shipments", { dead_letter_queue: "orders.dead" }),
  ];
  const broker = await startBroker({ config: { bindings } });
  await fill(broker).catch(async (error) => {
    await broker.stop();
    throw error;
  });
  return broker;
}

async function fill(broker) {
  const [a, b, c] = broker.nodes;
  await a.deadLetter("payments", "orders.dead", times(9, order));
  await a.send(times(4, (index) => ({ channel: "shipments", ...order(index + 20) })));
  await b.send(times(1280, (index) => ({ channel: "emails.receipts", ...order(index) })));
  await b.send([{ channel: "emails.receipts", body: "reminder", policy: { delaySeconds: 3600 } }]);
  await a.cli("events_store", "send", "orders.history", order(1).body, "--messages", "120");
  await a.cli(
    "events_store",
    "receive",
    "orders.history",
    "--group",
    "analytics",
    "--start-first",
    "--messages",
    "120",
  );
  await a.cli("events_store", "send", "orders.history", order(2).body, "--messages", "30");
  b.connect("fulfillment-1", "queues", "receive", "orders", "--watch", "--messages", "100");
  c.connect("fulfillment-2", "queues", "receive", "orders", "--watch", "--messages", "100");
  c.connect("storefront", "events", "receive", "prices");
  let tick = 0;
  broker.keepSending(a, () => {
    tick += 1;
    const orders = times(Math.round(16 + 7 * Math.sin(tick / 23) + 4 * Math.sin(tick / 7)), (index) => ({
      channel: "orders",
      ...order(index),
    }));
    return [...orders, { channel: "invoices", ...order(tick) }, { channel: "emails.receipts", ...order(tick) }];
  });
  await until("all dead letters", async () => (await a.queue("orders.dead")).ready === 13);
  await until("traffic", async () => (await a.queue("orders")).totals.delivered > 0);
}
