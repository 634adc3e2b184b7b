// An actor that counts. The SDK keeps its state in memory between turns. See tests/it/actors.rs.
"use strict";

const { AbstractActor, DaprServer, LogLevel, Temporal } = require("@dapr/dapr");

class Counter extends AbstractActor {
  async add() {
    const [, count] = await this.getStateManager().tryGetState("count");
    await this.getStateManager().setState("count", (count ?? 0) + 1);
    return { count: (count ?? 0) + 1, pid: process.pid };
  }

  async schedule() {
    const soon = Temporal.Duration.from({ milliseconds: 100 });
    await this.registerActorReminder("later", soon, undefined, undefined, "hello");
    await this.registerActorTimer("tick", "add", soon);
  }

  async receiveReminder() {
    await this.add();
  }
}

async function main() {
  const server = new DaprServer({ serverPort: process.env.APP_PORT, logger: { level: LogLevel.Error } });
  await server.actor.init();
  await server.actor.registerActor(Counter);
  await server.start();
}

main();
