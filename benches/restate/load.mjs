// Runs workflows as `benches/src/workflow_app.rs` does, and prints the rate and the median in ms: load.mjs PORT AT-ONCE SECONDS
import http from "node:http";

const [port, atOnce, seconds] = process.argv.slice(2).map(Number);
const agent = new http.Agent({ keepAlive: true });
const run = Date.now();
let count = 0;

const workflow = () =>
  new Promise((resolve, reject) => {
    const headers = { "content-type": "application/json" };
    const path = `/steps/${run}-${count++}/run`;
    const request = http.request({ port, agent, method: "POST", path, headers }, (answer) => {
      let text = "";
      answer.on("data", (part) => (text += part));
      answer.on("end", () => (text === "4" ? resolve() : reject(new Error(text))));
    });
    request.on("error", reject).end("1");
  });

await workflow();
const end = performance.now() + seconds * 1000;
const took = [];
const load = async () => {
  while (performance.now() < end) {
    const begun = performance.now();
    await workflow();
    took.push(performance.now() - begun);
  }
};
await Promise.all(Array.from({ length: atOnce }, load));
took.sort((one, other) => one - other);
console.log(`${(took.length / (seconds + (performance.now() - end) / 1000)).toFixed(1)} ${took[took.length >> 1].toFixed(3)}`);
agent.destroy();
