/**
 * Chooses the connection that a full listener closes to make room. It belongs to the address with
 * the most connections, so that one host cannot lock the other hosts out.
 */

/** The earliest of `connections` from the address that has the most connections. */
export function firstOfBusiest<T>(connections: readonly T[], addressOf: (c: T) => unknown):
T | undefined {
  const counts = new Map<unknown, number>();
  for (const c of connections) counts.set(addressOf(c), (counts.get(addressOf(c)) ?? 0) + 1);
  const most = Math.max(...counts.values());
  return connections.find((c) => counts.get(addressOf(c)) === most);
}
