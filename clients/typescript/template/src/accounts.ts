import { Rejected, type Transaction } from "outrigger-client";

export interface Account {
  cents: number;
}

export interface Payment {
  customer: string;
  cents: number;
}

export const accountKey = (customer: string) => `account/${customer}`;

export async function deposit(body: unknown, tx: Transaction): Promise<Account> {
  const { customer, cents } = parsePayment(body);
  const account = (await tx.get<Account>(accountKey(customer))) ?? { cents: 0 };
  account.cents += cents;
  if (!Number.isSafeInteger(account.cents)) throw new Rejected("the balance would be too large");
  tx.put(accountKey(customer), account);
  return account;
}

export async function charge(body: unknown, tx: Transaction): Promise<Account> {
  const { customer, cents } = parsePayment(body);
  const account = await tx.get<Account>(accountKey(customer));
  if (!account || account.cents < cents) throw new Rejected("insufficient funds");
  account.cents -= cents;
  // The new balance and the event are one commit.
  tx.put(accountKey(customer), account);
  tx.publish("charged", { customer, cents });
  return account;
}

export async function countRevenue({ cents }: Payment, tx: Transaction): Promise<void> {
  const revenue = (await tx.get<number | bigint>("revenue")) ?? 0;
  tx.put("revenue", BigInt(revenue) + BigInt(cents));
}

function parsePayment(body: unknown): Payment {
  const { customer, cents } = (body ?? {}) as Record<string, unknown>;
  if (typeof customer !== "string" || !customer) throw new Rejected("send JSON with a customer");
  if (typeof cents !== "number" || !Number.isSafeInteger(cents) || cents <= 0) {
    throw new Rejected("cents must be a positive integer");
  }
  return { customer, cents };
}
