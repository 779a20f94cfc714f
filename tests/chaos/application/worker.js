// The program of the pools that are not in Python. It does the same work as tasks.py.

const fs = require("fs");
const path = require("path");
const readline = require("readline");

const LEDGER = process.env.CHAOS_LEDGER;
const LONG_BYTES = 150000;
const counts = new Map();

const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));
const mark = (name, what) => path.join(path.dirname(LEDGER), `${name}.${what}`);
const answer = (fields) => process.stdout.write(JSON.stringify(fields) + "\n");

function note(entry, fields) {
  const at_us = Number(process.hrtime.bigint() / 1000n);
  const line = JSON.stringify({ at_us, entry, worker: process.pid, ...fields });
  fs.appendFileSync(LEDGER, `\n${line}\n`);
}

// Adds one to the count of a job's session, which is the length of a file.
function count(job, name) {
  const session = job.headers["ringway-session"];
  const file = mark(session, "count");
  fs.appendFileSync(file, ".");
  const stored = fs.statSync(file).size - 1;
  const known = job.continues_session ? (counts.get(session) ?? -1) : stored;
  counts.set(session, stored + 1);
  note("counted", { case: name, session, known, stored });
}

async function work(job, name, step, attempt) {
  const error = `${step} fails for ${name}.`;
  const failure = { error, traceback: new Error(error).stack };
  const payload = `${step}(${job.payload})`;
  if (step === "rejected") return { ...failure, retry: false };
  if (step === "broken" || (step === "flaky" && attempt === 1)) return failure;
  if (step === "stumbling" && job.deliveries === 1) return failure;
  if (step === "split") {
    return { payload: JSON.stringify([..."abc"].map((item) => `${job.payload} ${item}`)) };
  }
  if (step === "gated") {
    fs.writeFileSync(mark(name, "begun"), "");
    while (fs.existsSync(LEDGER) && !fs.existsSync(mark(name, "open"))) await sleep(20);
  }
  if (step === "counted") count(job, name);
  if (step === "stream") {
    for (const progress of "0123") {
      answer({ job: job.job, progress });
      await sleep(100);
    }
  }
  if (step === "long") {
    answer({ job: job.job, progress: "half of it" });
    return { payload: payload.padEnd(LONG_BYTES, ".") };
  }
  return { payload };
}

async function main() {
  for await (const line of readline.createInterface({ input: process.stdin })) {
    const job = JSON.parse(line);
    const [name] = job.payload.match(/[a-z]+-\d+/);
    const [step, attempt, task] = job.headers.step
      ? [job.headers.step, 1, 0]
      : job.headers["ringway-correlation"].split("/").slice(-3);
    const sequence = Number(job.sequence);
    note("began", {
      job: { case: name, step, attempt: Number(attempt), task: Number(task) },
      sequence,
      deliveries: job.deliveries,
      pool: process.env.CHAOS_POOL,
    });
    await sleep((sequence * 37) % 200);
    const fields = await work(job, name, step, Number(attempt));
    note("ended", { failed: "error" in fields });
    answer({ job: job.job, ...fields });
  }
}

main();
