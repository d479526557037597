// Three steps with Restate, as `cargo bench -- --beside` asks for them.
//
//     npm install @restatedev/restate-server @restatedev/restate-sdk
//     node restate.mjs DATA 18080       (Node.js 22; a folder, and the first of four ports)
import * as restate from "@restatedev/restate-sdk";
import { spawn } from "node:child_process";
import http from "node:http";
import { createInterface } from "node:readline";

const [folder, first] = [process.argv[2], Number(process.argv[3])];
const [ingress, admin, node, functions] = [first, first + 1, first + 2, first + 3];

const three = async (ctx, n) => {
  let sum = 0;
  for (const name of ["first", "second", "third"]) sum += await ctx.run(name, () => n);
  return sum;
};
const steps = restate.service({ name: "steps", handlers: { three } });
await restate.endpoint().bind(steps).setLogger(() => {}).listen(functions);

const at = (port) => `127.0.0.1:${port}`;
const server = spawn("node_modules/.bin/restate-server", ["--no-logo", "--listen-mode", "tcp", "--base-dir", folder], {
  env: {
    ...process.env,
    RESTATE_INGRESS__BIND_ADDRESS: at(ingress),
    RESTATE_ADMIN__BIND_ADDRESS: at(admin),
    RESTATE_BIND_ADDRESS: at(node),
    RUST_LOG: "error",
  },
  stdio: "ignore",
  detached: true, // the command is not the server itself
});

const agent = new http.Agent({ keepAlive: true });
const post = (port, path, body, headers = {}) =>
  new Promise((done, fail) => {
    const options = { agent, port, host: "127.0.0.1", path, method: "POST" };
    const request = http.request({ ...options, headers: { "content-type": "application/json", ...headers } }, (answer) => {
      let text = "";
      answer.on("data", (part) => (text += part));
      answer.on("end", () => (answer.statusCode < 300 ? done(text) : fail(new Error(`${answer.statusCode}: ${text}`))));
    });
    request.on("error", fail);
    request.end(JSON.stringify(body));
  });

// It takes a while until the server knows the functions and calls them.
for (;;) {
  try {
    await post(admin, "/deployments", { uri: `http://${at(functions)}`, force: true });
    await post(ingress, "/steps/three", 1);
    break;
  } catch {
    await new Promise((done) => setTimeout(done, 100));
  }
}

let next = 0;
for await (const line of createInterface({ input: process.stdin })) {
  const [clients, seconds] = line.split(" ").map(Number);
  const [took, start] = [[], performance.now()];
  const client = async () => {
    do {
      const begun = performance.now();
      await post(ingress, "/steps/three", 1, { "idempotency-key": `${process.pid}-${next++}` });
      took.push(performance.now() - begun);
    } while (performance.now() - start < seconds * 1000);
  };
  await Promise.all(Array.from({ length: clients }, client));
  const rate = (took.length * 1000) / (performance.now() - start);
  took.sort((a, b) => a - b);
  const share = (percent) => took[Math.floor(((took.length - 1) * percent) / 100)];
  console.log(rate, share(50), share(99));
}
process.kill(-server.pid);
process.exit();
