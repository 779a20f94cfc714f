// The load and the thresholds of http.js and grpc.js. RATE is in messages a second, P99_MS and
// TIMEOUT_MS apply to each kind of request, and VUS is the number of connections.
import execution from 'k6/execution';
import { Counter } from 'k6/metrics';

const { RATE = 200, DURATION = '10s', P99_MS = 50, TIMEOUT_MS = 5000, VUS = 50 } = __ENV;
const { RINGWAY_ADDRESS, RINGWAY_TOKEN, RINGWAY_TLS } = __ENV;
const seconds = DURATION.slice(0, -1) * { s: 1, m: 60, h: 3600 }[DURATION.slice(-1)];
const server = /^(ringways?:\/\/)?([^,/]+:\d+)$/.exec(RINGWAY_ADDRESS || '127.0.0.1:7311');
if (!server) throw Error('write RINGWAY_ADDRESS as one HOST:PORT, or ringways://HOST:PORT for TLS');
if (!(seconds >= 1)) throw Error('write DURATION like 30s, 5m or 1h');
for (const [name, it] of Object.entries({ RATE, P99_MS, TIMEOUT_MS, VUS }))
  if (!(it > 0)) throw Error(`write ${name} as a number above 0`);

export const address = server[2], tls = server[1] === 'ringways://' || RINGWAY_TLS === 'true';
export const headers = RINGWAY_TOKEN ? { authorization: `Bearer ${RINGWAY_TOKEN}` } : {};
export const timeout = `${TIMEOUT_MS}ms`, payload = 'x'.repeat(100);
// If a run cannot delete its queues, their messages expire and the server deletes them.
export const definition = { ttl_ms: 600000, idle_ms: 600000 };
// Names are hashed to shards. With 128, one run in 5,000 leaves one of twelve shards unused.
export const names = (run) => Array.from({ length: 128 }, (_, at) => `k6-${run}-${at}`);
const errors = new Counter('errors'), finished = new Counter('finished');

export const optionsFor = (latency) => ({
  scenarios: { messages: {
    executor: 'constant-arrival-rate', rate: +RATE, duration: DURATION, preAllocatedVUs: +VUS,
    gracefulStop: `${5 * TIMEOUT_MS}ms`, // An interrupted request would not count as an error.
  } },
  thresholds: {
    ...Object.fromEntries(['put', 'take', 'ack'].map((name) =>
      [`${latency}{name:${name}}`, [`p(99)<${P99_MS}`, 'max>0']])), // Without data, p(99) is 0.
    errors: [{ threshold: 'count==0', abortOnFail: true }],
    dropped_iterations: ['count==0'],
    // If k6 is late at the end, it omits the last iterations without counting them as dropped.
    finished: [`count>=${Math.max(1, Math.floor(0.99 * RATE * seconds))}`],
  },
  setupTimeout: '5m', teardownTimeout: '5m', summaryTrendStats: ['med', 'p(99)', 'max'],
});

// Makes the function of an iteration. It counts exceptions, which k6 would only log.
export const counted = (roundTrip) => (queues) => {
  try {
    const { settled } = roundTrip(queues[execution.scenario.iterationInTest % queues.length]);
    if (settled !== 1) throw Error(`ack settled ${settled} messages instead of 1`);
    finished.add(1);
  } catch (error) {
    errors.add(1);
    throw error;
  }
};
