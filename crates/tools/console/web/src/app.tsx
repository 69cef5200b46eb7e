// The frame around all views.
import { type JSX, render } from "preact";
import { useEffect } from "preact/hooks";
import { takeToken } from "./lib/client";
import { useCall } from "./lib/hooks";
import { link, useRoute } from "./lib/route";
import { load, save } from "./lib/storage";
import { Badge, Choice, IconButton } from "./parts/basics";
import { Await } from "./parts/notice";
import { Access } from "./views/access";
import { Keys } from "./views/keys";
import { Leases } from "./views/leases";
import { Load } from "./views/load";
import { Overview } from "./views/overview";
import { Space } from "./views/space";

const VIEWS = [
  { id: "overview", title: "Overview", View: Overview },
  { id: "load", title: "Load", View: Load },
  { id: "keys", title: "Keys", View: Keys },
  { id: "space", title: "Space", View: Space },
  { id: "leases", title: "Leases", View: Leases },
  { id: "access", title: "Access", View: Access },
] as const;

const MODES = { "read-only": "Read-only", writable: "Writes allowed", snapshot: "Snapshot" };

function applyTheme(): void {
  document.documentElement.style.colorScheme = load("theme") ?? "";
}

/** Switches between the theme of the system and the other one. */
function switchTheme(): void {
  const other = matchMedia("(prefers-color-scheme: dark)").matches ? "light" : "dark";
  save("theme", load("theme") === other ? "" : other);
  applyTheme();
}

function App(): JSX.Element {
  const { view, params } = useRoute();
  const { id, title, View } = VIEWS.find(({ id }) => id === view) ?? VIEWS[0];
  const session = useCall("session", {});
  const subject = params.key ?? params.folder ?? params.prefix ?? params.id;
  useEffect(() => {
    document.title = [subject, title, "Balsa console"].filter(Boolean).join(" · ");
  }, [subject, title]);
  const { data } = session;
  return (
    <>
      <header>
        <span class="brand">
          <img src="/icon.svg" alt="" width={24} height={24} /> Balsa
        </span>
        <Choice
          look="tabs"
          label="Views"
          options={VIEWS.map(({ id, title }) => [id, title])}
          current={id}
          href={link}
        />
        <span class="source muted" title={data?.source}>
          {data?.user && `${data.user} @ `}
          {data?.source}
        </span>
        {data && <Badge tone={data.mode === "writable" ? "warning" : "plain"}>{MODES[data.mode]}</Badge>}
        <IconButton icon="theme" label="Switch between light and dark" onClick={switchTheme} />
      </header>
      <main>
        <h1 class="unseen">{title}</h1>
        <Await loaded={session}>{(session) => <View params={params} session={session} />}</Await>
      </main>
    </>
  );
}

takeToken();
applyTheme();
// Another tab has opened a new console on this port, possibly for another cluster.
addEventListener("storage", ({ key }) => key === "token" && location.reload());
render(<App />, document.body);
