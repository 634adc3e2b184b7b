// Builds the files in ../assets, which the binary embeds. With --check it writes nothing, and fails if one is stale.
import { readFileSync, writeFileSync } from "node:fs";
import { build } from "esbuild";

const BYTES_MAX = 250_000;
const LIBRARIES = ["preact", "uplot", "@dagrejs/dagre", "@dagrejs/graphlib"];

process.chdir(import.meta.dirname);
const notice = (name) => `/*! ${name}\n\n${readFileSync(`node_modules/${name}/LICENSE`, "utf8").trim()}\n*/`;
const { outputFiles } = await build({
  entryPoints: ["src/main.tsx", "src/styles/all.css"],
  outdir: "out",
  bundle: true,
  minify: true,
  write: false,
  preserveSymlinks: true,
  target: "es2022",
  legalComments: "none",
  banner: { js: LIBRARIES.map(notice).join("\n"), css: notice("uplot") },
});
const built = (ending) => Buffer.from(outputFiles.find((file) => file.path.endsWith(ending)).contents);
const assets = {
  "console.js": built(".js"),
  "console.css": built(".css"),
  "index.html": readFileSync("src/index.html"),
  "icon.svg": readFileSync("src/icon.svg"),
};
for (const [name, content] of Object.entries(assets)) {
  const path = `../assets/${name}`;
  if (content.length > BYTES_MAX) throw new Error(`${name} has ${content.length} bytes; the limit is ${BYTES_MAX}`);
  if (!process.argv.includes("--check")) {
    writeFileSync(path, content);
    console.log(`    wrote crates/blocks/console/assets/${name}, ${content.length} bytes`);
  } else if (!content.equals(readFileSync(path))) {
    throw new Error(`${name} is stale; run \`cargo xtask console\``);
  }
}
