// A cluster for one case, whose servers it may kill. They listen on free loopback ports.

import { spawn, spawnSync, type ChildProcess } from "node:child_process";
import { once } from "node:events";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { page } from "./browser";
import { until } from "./cluster";

const BINARY = process.env.RAPTORMQ_BIN ?? "raptormq";
const SMALL_STORE = { mappedFileSizeCommitLog: 16 << 20, maxHashSlotNum: 1000, maxIndexNum: 4000 };

type Settings = Record<string, string | number>;

export interface OwnCluster {
  /** The console's URL. */
  url: string;
  /** Returns once the console lists the broker. */
  broker(settings: Settings): Promise<{ address: string; kill(): Promise<void> }>;
  /** Starts a group of one controller. */
  controller(): Promise<{ address: string; kill(): Promise<void> }>;
  /** Runs a tool. `line` is split at spaces. */
  run(line: string): string;
  /** Waits until a response of the console contains `text`. */
  returns(path: string, text: string): Promise<void>;
}

/** Below the range of ephemeral ports, so that a port stays free until its server starts. */
let nextPort = 24_000;

async function isFree(port: number) {
  const server = createServer().listen(port, "127.0.0.1");
  const isListening = await once(server, "listening").then(Boolean, () => false);
  await new Promise((resolve) => server.close(resolve));
  return isListening;
}

/** A broker also listens two ports below its own, and one above. */
async function freePort(): Promise<number> {
  const port = (nextPort += 10);
  const free = await Promise.all([port - 2, port, port + 1].map(isFree));
  return free.every(Boolean) ? port : freePort();
}

async function kill(child: ChildProcess) {
  if (child.kill("SIGKILL")) await once(child, "exit");
}

/** Runs a case with a name server and a console, and then stops all servers. */
export async function withCluster(run: (cluster: OwnCluster) => Promise<void>) {
  const root = mkdtempSync(join(tmpdir(), "raptormq-"));
  const children: ChildProcess[] = [];
  function start(role: string, settings: Settings, ...words: string[]) {
    const home = join(root, String(children.length));
    const file = join(home, "server.properties");
    mkdirSync(home);
    const lines = Object.entries(settings).map(([key, value]) => `${key}=${value}\n`);
    writeFileSync(file, lines.join(""));
    const env = { ...process.env, HOME: home, ROCKETMQ_HOME: home };
    const child = spawn(BINARY, [role, "-c", file, ...words], {
      cwd: home,
      env,
      stdio: ["ignore", "ignore", "inherit"],
    });
    children.push(child);
    return child;
  }

  const [namesPort, consolePort] = [await freePort(), await freePort()];
  const [names, url] = [`127.0.0.1:${namesPort}`, `http://127.0.0.1:${consolePort}`];
  const get = async (path: string) => (await fetch(`${url}/api/v1/${path}`)).text();
  const returns = (path: string, text: string) =>
    until(`${path} has ${text}`, async () => (await get(path).catch(() => "")).includes(text));
  async function broker(settings: Settings) {
    const listenPort = await freePort();
    const local = { listenPort, bindAddress: "127.0.0.1", brokerIP1: "127.0.0.1", brokerIP2: "127.0.0.1" };
    const child = start("broker", { ...SMALL_STORE, ...local, ...settings }, "-n", names);
    const address = `127.0.0.1:${listenPort}`;
    await returns("brokers", address);
    return { address, kill: () => kill(child) };
  }
  async function controller() {
    const address = `127.0.0.1:${await freePort()}`;
    const group = {
      controllerDLegerGroup: "group1",
      controllerDLegerPeers: `n0-${address}`,
      controllerDLegerSelfId: "n0",
    };
    const child = start("controller", { ...group, bindAddress: "127.0.0.1" });
    return { address, kill: () => kill(child) };
  }
  const tool = (line: string) => spawnSync(BINARY, [...line.split(" "), "-n", names], { encoding: "utf8" }).stdout;
  try {
    start("namesrv", { listenPort: namesPort, bindAddress: "127.0.0.1" });
    start("console", { "rocketmq.config.timeoutMillis": 60_000 }, "-n", names, "--port", String(consolePort));
    await returns("overview", "noBroker");
    await run({ url, broker, controller, run: tool, returns });
    // The page would keep polling the console.
    await page.goto("about:blank");
  } finally {
    await Promise.all(children.map(kill));
    rmSync(root, { recursive: true });
  }
}
