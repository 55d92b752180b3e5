// A shop that reminds customers of their carts, unless they pay first.
//
// Copy this file to a folder where `z4db` is installed, start `z4 dev`, and run:
//
//     node cart.ts work &
//     node cart.ts add ann
//     node cart.ts add ben
//     node cart.ts pay ben      # ben gets a receipt
//     z4t clock advance 3d      # only ann gets a reminder

import process from "node:process";
import { Client, NotFound } from "z4db";

const client = new Client(); // Z4_URL, or localhost:6355
const mail = client.queue<{ to: string; text: string }>("cart/mail");

/** Sets the customer's one reminder. Each further item postpones it. */
async function add(customer: string): Promise<void> {
  const reminder = { to: customer, text: "your cart is waiting" };
  await mail.push(reminder, { delay: "3d", key: customer, keyPolicy: "debounce" });
}

/** Cancels the reminder, if there still is one, and sends a receipt. */
async function pay(customer: string): Promise<void> {
  try {
    await client.cancel({ queue: mail.name, key: customer });
  } catch (error) {
    if (!(error instanceof NotFound)) throw error;
  }
  await mail.push({ to: customer, text: "here is your receipt" });
}

/** Sends mail until SIGTERM or Ctrl-C. If the handler throws, its task is tried again. */
async function work(): Promise<void> {
  mail.consume(({ data }) => console.log(`to ${data.to}: ${data.text}`), { concurrency: 1 });
  await client.run();
}

const [command, customer] = process.argv.slice(2);
if (command === "add" && customer) {
  await add(customer);
} else if (command === "pay" && customer) {
  await pay(customer);
} else if (command === "work") {
  await work();
} else {
  console.error("usage: cart.ts add CUSTOMER | pay CUSTOMER | work");
  process.exitCode = 1;
}
