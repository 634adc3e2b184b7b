// The frame of the console: signing in, the navigation, and which screen the URL shows.
import { type FunctionComponent, render } from "preact";
import { useEffect, useErrorBoundary, useState } from "preact/hooks";
import { Outcome } from "./action";
import { route, setToken, token, usePoll } from "./api";
import type { ProblemList, Session } from "./messages";
import { Badge, Choice, Command, Empty, Loaded, Notice, Page } from "./parts";
import { link, type Parameters, place, RANGES, SessionContext, since, useRole, useSession } from "./place";
import { Actor, Actors } from "./screens/actors";
import { App } from "./screens/app";
import { Data } from "./screens/data";
import { Events, Topic } from "./screens/events";
import { ServiceMap } from "./screens/map";
import { Overview } from "./screens/overview";
import { JobScreen, ScheduleScreen } from "./screens/schedules";
import { Slos } from "./screens/slos";
import { Stream, Streams } from "./screens/streams";
import { System } from "./screens/system";
import { Trace, Traces } from "./screens/traces";
import { Workflows } from "./screens/workflows";
import { BatchScreen } from "./screens/workflows/batches";
import { Workflow } from "./screens/workflows/instance";

/** `under` is the entry of the navigation that a screen without a label belongs to. */
type Screen = { view: FunctionComponent<{ at: Parameters }>; label?: string; under?: string; hasPayloads?: boolean };
const SCREENS = new Map<string, Screen>([
  ["", { view: Overview, label: "Overview" }],
  ["app", { view: App, under: "" }],
  ["map", { view: ServiceMap, label: "Map" }],
  ["traces", { view: Traces, label: "Traces" }],
  ["trace", { view: Trace, under: "traces" }],
  ["events", { view: Events, label: "Events" }],
  ["topic", { view: Topic, under: "events" }],
  ["streams", { view: Streams, label: "Streams", hasPayloads: true }],
  ["stream", { view: Stream, under: "streams", hasPayloads: true }],
  ["workflows", { view: Workflows, label: "Workflows", hasPayloads: true }],
  ["workflow", { view: Workflow, under: "workflows", hasPayloads: true }],
  ["batch", { view: BatchScreen, under: "workflows", hasPayloads: true }],
  ["schedule", { view: ScheduleScreen, under: "workflows", hasPayloads: true }],
  ["job", { view: JobScreen, under: "", hasPayloads: true }],
  ["actors", { view: Actors, label: "Actors", hasPayloads: true }],
  ["actor", { view: Actor, under: "actors", hasPayloads: true }],
  ["slos", { view: Slos, label: "SLOs" }],
  ["data", { view: Data, label: "Data", hasPayloads: true }],
  ["system", { view: System, label: "System" }],
]);
const THEME = "outrigger.theme";

/** Moves the token of a link out of the address bar and the history. */
function takeToken() {
  const given = /^#token=([^&]+)/.exec(location.hash)?.[1];
  if (!given) return;
  history.replaceState(null, "", "#/");
  setToken(given);
}

function applyTheme() {
  const preferred = matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light";
  document.documentElement.dataset.theme = localStorage.getItem(THEME) ?? preferred;
}

function switchTheme() {
  localStorage.setItem(THEME, document.documentElement.dataset.theme === "dark" ? "light" : "dark");
  applyTheme();
}

function SignIn({ refusal }: { refusal?: string }) {
  const submit = (event: SubmitEvent) => {
    event.preventDefault();
    setToken(
      String(new FormData(event.target as HTMLFormElement).get("token"))
        .trim()
        .replace(/^.*#token=/, ""),
    );
  };
  return (
    <main class="sign-in">
      <form class="card" onSubmit={submit}>
        <img src="icon.svg" alt="" width="40" height="40" />
        <h1>Sign in to Outrigger</h1>
        <p>This command opens the console with a token:</p>
        <Command text="outrigger console" />
        {refusal && (
          <Notice tone="bad">
            <span role="alert">Not signed in: {refusal}</span>
          </Notice>
        )}
        <label>
          Or paste a token or its link
          <input name="token" type="password" autocomplete="off" required />
        </label>
        <button type="submit" class="primary">
          Sign in
        </button>
      </form>
    </main>
  );
}

function Content({ screen, at }: { screen?: Screen; at: Parameters }) {
  const [error] = useErrorBoundary(console.error);
  const mayRead = useRole("read");
  if (error) return <Notice tone="bad">This view cannot be shown: {String(error)}</Notice>;
  if (!screen)
    return (
      <Page title="No such page" cli="outrigger doctor">
        <Empty>
          <a href="#/">Go to the overview</a>
        </Empty>
      </Page>
    );
  if (screen.hasPayloads && !mayRead) {
    return (
      <Page title="Not for this token" cli="outrigger console token NAME --role read">
        <Empty>This view shows payloads, so it needs the role read.</Empty>
      </Page>
    );
  }
  return <screen.view at={at} />;
}

function Frame() {
  const { screen: name, at } = place();
  const screen = SCREENS.get(name);
  const session = useSession();
  const mayRead = useRole("read");
  const problems = usePoll<ProblemList>(route("-", ["problems"]), 5_000).data?.problems ?? [];
  useEffect(() => scrollTo(0, 0), [name, at.id]);
  return (
    <>
      <header>
        <a class="brand" href={link("")}>
          <img src="icon.svg" alt="" width="24" height="24" />
          Outrigger
        </a>
        <nav aria-label="Screens">
          {[...SCREENS]
            .filter(([, it]) => it.label && (mayRead || !it.hasPayloads))
            .map(([key, it]) => (
              <a href={link(key)} aria-current={key === (screen?.under ?? name) && "page"}>
                {it.label}
                {key === "" && problems.length > 0 && (
                  <Badge tone={problems[0]?.severity === "error" ? "bad" : "warn"}>{problems.length}</Badge>
                )}
              </a>
            ))}
        </nav>
        <div class="tools">
          <Choice label="Time range" name="since" value={since()} options={RANGES} />
          <span class="muted wide-only">
            {session.name} · {session.role}
          </span>
          <button type="button" class="quiet" onClick={switchTheme}>
            Theme
          </button>
          <button type="button" class="quiet" onClick={() => setToken(null)}>
            Sign out
          </button>
        </div>
      </header>
      <main>
        <Content key={JSON.stringify([name, at.id, at.app, at.topic])} screen={screen} at={at} />
        <Outcome />
      </main>
    </>
  );
}

function SignedIn() {
  const session = usePoll<Session>("session", 5_000);
  if (session.error?.status === 401) return <SignIn refusal={session.error.message} />;
  if (!session.data)
    return (
      <main>
        <Loaded from={session}>{() => null}</Loaded>
      </main>
    );
  return (
    <SessionContext.Provider value={session.data}>
      <Frame />
    </SessionContext.Provider>
  );
}

function Root() {
  const [, setTurn] = useState(0);
  useEffect(() => {
    const update = () => {
      takeToken();
      setTurn((turn) => turn + 1);
    };
    for (const event of ["hashchange", "token", "storage"]) addEventListener(event, update);
    // Texts such as "5 s ago" age even if no answer changes.
    setInterval(update, 5_000);
    update();
  }, []);
  return token() ? <SignedIn key={token()} /> : <SignIn />;
}

applyTheme();
takeToken();
render(<Root />, document.body.appendChild(document.createElement("div")));
