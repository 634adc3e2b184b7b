// The workflow that Restate is measured with. Its port is the argument.
import { createRequire } from "node:module";
import { pathToFileURL } from "node:url";

// The packages are in the folder that this is run from.
const packages = createRequire(`${process.cwd()}/`);
const restate = await import(pathToFileURL(packages.resolve("@restatedev/restate-sdk")));

const steps = restate.workflow({
  name: "steps",
  handlers: {
    run: async (ctx, number) => {
      for (let step = 0; step < 3; step++) {
        const before = number;
        number = await ctx.run("add", () => before + 1);
      }
      return number;
    },
  },
});
restate.serve({ services: [steps], port: Number(process.argv[2]), logger: () => {} });
