// Runs the jobs of applications.py with sqs-consumer. The SDK verifies the MD5 of each body.
const fs = require("node:fs");
const { setTimeout: sleep } = require("node:timers/promises");
const { SQSClient } = require("@aws-sdk/client-sqs");
const { Consumer } = require("sqs-consumer");

const endpoint = "http://127.0.0.1:7311";
const consumer = Consumer.create({
  sqs: new SQSClient({ endpoint, region: "eu-west-1" }),
  queueUrl: `${endpoint}/000000000000/celery`,
  batchSize: 10,
  visibilityTimeout: 2,
  heartbeatInterval: 1,
  terminateVisibilityTimeout: true,
  async handleMessage(message) {
    fs.writeFileSync(`${process.env.JOBS}/${message.Body}`, "");
    if (message.Body === "failing") throw new Error("this job always fails");
    while (message.Body === "slow" && !fs.existsSync(`${process.env.JOBS}/go`)) await sleep(50);
    return message;
  },
});
consumer.on("error", (error) => console.error(error.message));
consumer.start();
