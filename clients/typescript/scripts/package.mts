// Packs the built library, and prints the file's path:
//   npm run package -- [--out FOLDER] [--binary FILE [--companion FOLDER] [--os linux] [--cpu x64]]

import { execFileSync } from "node:child_process";
import * as fs from "node:fs";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { parseArgs } from "node:util";

const BINARY = "bin/outrigger";
const COMPANION_FILES = ["outrigger-components", "outrigger-components.licences.txt"];
const EXECUTABLE = 0o755;

const { out, binary, companion, os, cpu } = parseArgs({
  options: {
    out: { type: "string", default: "build" },
    binary: { type: "string" },
    companion: { type: "string" },
    os: { type: "string", default: process.platform },
    cpu: { type: "string", default: process.arch },
  },
}).values;

const manifest = JSON.parse(fs.readFileSync("package.json", "utf8")) as Record<string, unknown>;
delete manifest.scripts;
delete manifest.devDependencies;

const stage = fs.mkdtempSync(join(tmpdir(), "outrigger-client-"));
try {
  fs.cpSync("dist", join(stage, "dist"), { recursive: true });
  fs.cpSync("README.md", join(stage, "README.md"));
  fs.cpSync("../../LICENSE", join(stage, "LICENSE"));
  if (binary) {
    fs.cpSync(binary, join(stage, BINARY), { dereference: true });
    fs.chmodSync(join(stage, BINARY), EXECUTABLE);
    Object.assign(manifest, { os: [os], cpu: [cpu], bin: { outrigger: BINARY } });
  }
  if (companion) {
    manifest.files = ["dist", "bin"];
    for (const file of COMPANION_FILES) {
      fs.cpSync(join(companion, file), join(stage, "bin", file));
    }
  }
  fs.writeFileSync(join(stage, "package.json"), JSON.stringify(manifest, null, 2));
  const packed = execFileSync("npm", ["pack", "--loglevel=error"], {
    cwd: stage,
    encoding: "utf8",
  }).trim();
  const target = resolve(out, binary ? packed.replace(/\.tgz$/, `-${os}-${cpu}.tgz`) : packed);
  fs.cpSync(join(stage, packed), target);
  console.log(target);
} finally {
  fs.rmSync(stage, { recursive: true });
}
