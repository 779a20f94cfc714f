// The application of bench/go/application with BullMQ on Redis, with the same flags and output:
// concurrent producers add jobs singly to random queues, and workers do nothing with them.
"use strict";

const { randomBytes } = require("node:crypto");
const { setTimeout: sleep } = require("node:timers/promises");
const { parseArgs } = require("node:util");
const { Queue, Worker } = require("bullmq");
const { Redis } = require("ioredis");

const PAYLOAD_BYTES_MIN = 50;
const PAYLOAD_BYTES_MAX = 150;
const TENANTS = 100;
const TRACK_SECONDS = 10;
// Node needs about twice the CPU time for a job until it has compiled the code.
const WARM_UP_MS = 2000;
// The run fails if no job is completed for this time while some are missing.
const STALL_MS = 30_000;

const { values: flags } = parseArgs({
  options: {
    address: { type: "string", default: "127.0.0.1:6379" },
    queues: { type: "string", default: "24" },
    producers: { type: "string", default: "1024" },
    handlers: { type: "string", default: "1024" },
    duration: { type: "string", default: "5s" },
    tracked: { type: "boolean", default: false },
    "puts-only": { type: "boolean", default: false },
  },
});

async function main() {
  const counts = [flags.queues, flags.producers, flags.handlers].map(Number);
  const [queueCount, producers, handlers] = counts;
  const durationMs = 1000 * Number(/^([\d.]+)s$/.exec(flags.duration)?.[1]);
  if (!counts.every(Number.isInteger) || queueCount < 1 || producers < 1 || !durationMs) {
    throw new Error("give at least one queue and one producer, and a duration such as 3s");
  }
  if (!flags["puts-only"] && handlers < queueCount) {
    throw new Error("give at least one handler for each queue");
  }
  // All queues and workers share one connection, besides the one on which each worker blocks.
  const connection = new Redis(`redis://${flags.address}`, { maxRetriesPerRequest: null });
  connection.on("error", fail);
  const removeOnComplete = flags.tracked ? { age: TRACK_SECONDS } : true;
  const options = { connection, defaultJobOptions: { removeOnComplete } };
  const queues = times(queueCount, (n) => new Queue(`application-${process.pid}-${n}`, options));
  const progress = { completed: 0 };
  const workers = times(flags["puts-only"] ? 0 : queueCount, (n) => {
    const concurrency = Math.floor((handlers + n) / queueCount);
    const worker = new Worker(queues[n].name, async () => {}, { connection, concurrency });
    return worker.on("completed", () => progress.completed++).on("error", fail);
  });
  await Promise.all([...queues, ...workers].map((it) => it.waitUntilReady()));

  // Runs the producers for a time, and returns the number of their jobs when all are completed.
  async function load(ms) {
    const end = performance.now() + ms;
    progress.completed = 0;
    const counts = await Promise.all(times(producers, () => produce(queues, end)));
    const added = counts.reduce((sum, count) => sum + count);
    await awaitCompleted(progress, workers.length ? added : 0);
    return added;
  }

  await load(WARM_UP_MS);
  const [began, cpuBefore] = [performance.now(), process.cpuUsage()];
  const jobs = await load(durationMs);
  const [seconds, cpu] = [(performance.now() - began) / 1000, process.cpuUsage(cpuBefore)];

  await Promise.all(workers.map((worker) => worker.close()));
  await Promise.all(queues.map((queue) => queue.obliterate().then(() => queue.close())));
  await connection.quit();
  console.log(JSON.stringify({ jobs, seconds, cpu_ns: 1000 * (cpu.user + cpu.system) }));
}

// Adds one job after the other until the time `end`, and returns their number.
async function produce(queues, end) {
  const text = randomBytes(PAYLOAD_BYTES_MAX / 2).toString("hex");
  let count = 0;
  for (; performance.now() < end; count++) {
    const queue = queues[below(queues.length)];
    const bytes = PAYLOAD_BYTES_MIN + below(PAYLOAD_BYTES_MAX - PAYLOAD_BYTES_MIN + 1);
    const payload = text.slice(0, bytes);
    if (flags.tracked) {
      // BullMQ has tenants only in its commercial edition, so the name of the job stands in.
      const jobId = `j${below(Number.MAX_SAFE_INTEGER).toString(16)}`;
      await queue.add(`tenant-${below(TENANTS)}`, payload, { jobId });
    } else {
      await queue.add("job", payload);
    }
  }
  return count;
}

async function awaitCompleted(progress, goal) {
  let [last, changed] = [progress.completed, performance.now()];
  while (progress.completed < goal) {
    await sleep(5);
    if (progress.completed !== last) {
      [last, changed] = [progress.completed, performance.now()];
    } else if (performance.now() - changed > STALL_MS) {
      throw new Error(`${goal} jobs were added, and ${last} completed`);
    }
  }
}

function times(length, make) {
  return Array.from({ length }, (_, number) => make(number));
}

function below(limit) {
  return Math.floor(Math.random() * limit);
}

function fail(error) {
  console.error(error.message);
  process.exit(1);
}

main().catch(fail);
