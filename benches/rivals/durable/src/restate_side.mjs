// Runs workflows on Restate. The arguments are a data folder, the callers and the steps.

import { spawn } from "node:child_process";
import { once } from "node:events";
import http2 from "node:http2";
import net from "node:net";
import { setTimeout as sleep } from "node:timers/promises";
import * as restate from "@restatedev/restate-sdk";

const [folder, callers, steps] = process.argv.slice(2);
const WARM_UP_MS = 2000;
const MEASURE_MS = 3000;
const TIMEOUT_MS = 120_000;

const count = restate.workflow({
  name: "count",
  handlers: {
    run: async (ctx) => {
      let total = 0;
      while (total < Number(steps)) total = await ctx.run("add", () => total + 1);
      return total;
    },
  },
});

async function listen(server) {
  await once(server.listen(0, "127.0.0.1"), "listening");
  return `127.0.0.1:${server.address().port}`;
}

async function post(url, body) {
  const headers = { "content-type": "application/json" };
  const request = { method: "POST", headers, body: JSON.stringify(body) };
  const response = await fetch(`http://${url}`, request);
  if (!response.ok) throw new Error(`${url}: ${await response.text()}`);
  return response.json();
}

async function onceReady(request) {
  for (let attempt = 0; attempt < 300; attempt++) {
    try {
      return await request();
    } catch {
      await sleep(200);
    }
  }
  return request();
}

async function startServer() {
  const placeholders = [0, 1, 2].map(() => net.createServer());
  const [fabric, admin, ingress] = await Promise.all(placeholders.map(listen));
  placeholders.forEach((placeholder) => placeholder.close());
  const env = {
    RESTATE_DISABLE_TELEMETRY: "true",
    RESTATE_ADMIN__BIND_ADDRESS: admin,
    RESTATE_INGRESS__BIND_ADDRESS: ingress,
  };
  const flags = [
    ["--no-logo", "--log-filter", "error,octocrab=off", "--base-dir", folder, "--default-num-partitions", "2"],
    ["--listen-mode", "tcp", "--bind-ip", "127.0.0.1", "--advertised-host", "127.0.0.1"],
    ["--bind-address", fabric],
  ];
  const home = `node_modules/@restatedev/restate-server-${process.platform}-${process.arch}`;
  const server = spawn(`${home}/bin/restate-server`, flags.flat(), { env, stdio: ["ignore", 2, 2] });
  process.on("exit", () => server.kill("SIGKILL"));
  return { admin, ingress };
}

async function stepsPerSecond(run, milliseconds) {
  const began = performance.now();
  let done = 0;
  const caller = async () => {
    while (performance.now() - began < milliseconds) {
      const finished = await run();
      if (finished !== Number(steps)) throw new Error(`a workflow of ${steps} steps has returned ${finished}`);
      done += finished;
    }
  };
  await Promise.all(Array.from({ length: Number(callers) }, caller));
  return (done * 1000) / (performance.now() - began);
}

setTimeout(() => {
  throw new Error("Restate has not finished in time");
}, TIMEOUT_MS);
const handler = restate.createEndpointHandler({ services: [count], logger: () => {} });
const endpoint = await listen(http2.createServer(handler));
const { admin, ingress } = await startServer();
const run = () => post(`${ingress}/count/${crypto.randomUUID()}/run`, null);
await onceReady(() => post(`${admin}/deployments`, { uri: `http://${endpoint}` }));
await onceReady(run);
await stepsPerSecond(run, WARM_UP_MS);
const samples = [{ value: await stepsPerSecond(run, MEASURE_MS), unit: "step/s" }];
process.stdout.write(JSON.stringify(samples), () => process.exit());
