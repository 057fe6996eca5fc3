// The broker's clock. Ages computed from the browser's clock would be wrong by the difference between the two.
let offset = 0;

export function syncClock(brokerTime: string, receivedAt: number) {
  offset = Date.parse(brokerTime) - receivedAt;
}

export function secondsSince(time: string): number {
  return (Date.now() + offset - Date.parse(time)) / 1000;
}
