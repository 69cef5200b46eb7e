// The frame around all views.
import { type JSX, render } from "preact";
import { useEffect, useLayoutEffect, useState } from "preact/hooks";
import type { Problem } from "./api";
import { bindToUser, call, onLoginNeeded, takeToken } from "./lib/client";
import { type Loaded, Logins, useCall } from "./lib/hooks";
import { link, useRoute } from "./lib/route";
import { ALL_RIGHTS, mayAdminister, mayChangeBelow, type Session } from "./lib/session";
import { load, save } from "./lib/storage";
import { Badge, Choice, IconButton } from "./parts/basics";
import { Await } from "./parts/notice";
import { Access } from "./views/access";
import { Keys } from "./views/keys";
import { Leases } from "./views/leases";
import { Load } from "./views/load";
import { Login } from "./views/login";
import { Overview } from "./views/overview";
import { Space } from "./views/space";
import { forgetMeasurements } from "./views/space/measurement";

const VIEWS = [
  { id: "overview", title: "Overview", View: Overview },
  { id: "load", title: "Load", View: Load },
  { id: "keys", title: "Keys", View: Keys },
  { id: "space", title: "Space", View: Space },
  { id: "leases", title: "Leases", View: Leases },
  { id: "access", title: "Access", View: Access },
] as const;

/** Tells the other tabs, which share the cookie, who has logged in, or null after a logout. */
const tabs = new BroadcastChannel("session");

function Mode(session: Session): JSX.Element {
  if (mayChangeBelow(session, "") || (session.mode === "writable" && !session.rights))
    return <Badge tone="warning">Writes allowed</Badge>;
  if (mayAdminister(session)) return <Badge tone="warning">Keys read-only</Badge>;
  if (session.mode === "snapshot") return <Badge>Snapshot</Badge>;

  const reason =
    session.mode === "writable"
      ? "This user may not change any key."
      : "The console was started without --allow-writes.";
  return (
    <span title={reason}>
      <Badge>Read-only</Badge>
    </span>
  );
}

function applyTheme(): void {
  document.documentElement.style.colorScheme = load("theme") ?? "";
}

/** Switches between the theme of the system and the other one. */
function switchTheme(): void {
  const other = matchMedia("(prefers-color-scheme: dark)").matches ? "light" : "dark";
  save("theme", load("theme") === other ? "" : other);
  applyTheme();
}

/** Returns the session with the rights of its user. Both are read again for each login, and the rights for each view. */
function useSession(view: string, logins: number): Loaded<Session> {
  const settings = useCall("session", {}, { epoch: logins });
  if (settings.data?.user) bindToUser(settings.data.user);
  const { data, problem, retry } = useCall("rights", settings.data ? {} : null, {
    epoch: `${logins} ${view}`,
  });
  if (!settings.data) return settings;
  // A visitor's views depend on the rights. A console of one person must also work without a quorum.
  if (settings.data.isShared && !data) return { problem, retry };
  return { ...settings, data: { ...settings.data, rights: data ?? (problem && ALL_RIGHTS) } };
}

function isOffered(view: string, session?: Session): boolean {
  if (!session?.rights || session.rights.isRoot) return true;
  if (view === "leases") return session.rights.listsLeases;
  return view !== "load" && !(view === "overview" && session.isShared);
}

async function logOut(): Promise<void> {
  const { problem } = await call("logout", {});
  if (problem) return alert(`You are still logged in. ${problem.problem}`);
  tabs.postMessage(null);
  location.replace("/");
}

function App(): JSX.Element {
  const { view, params } = useRoute();
  const [logins, setLogins] = useState(0);
  const session = useSession(view, logins);
  const offered = VIEWS.filter(({ id }) => isOffered(id, session.data));
  const { id, title, View } = VIEWS.find(({ id }) => id === view) ?? offered[0] ?? VIEWS[0];
  const [loginReason, setLoginReason] = useState<Problem>();
  useLayoutEffect(() => onLoginNeeded((reason) => setLoginReason((first) => first ?? reason)), []);
  const subject = params.key ?? params.folder ?? params.prefix ?? params.id;
  useEffect(() => {
    document.title = [subject, title, "Balsa console"].filter(Boolean).join(" · ");
  }, [subject, title]);
  const { data } = session;
  // Nothing of one user stays on the page of another.
  const switchTo = (user: string | null): void => {
    if (user && user === data?.user) {
      // The user may have lost permissions, so everything is read again. Only an unsaved edit stays.
      forgetMeasurements();
      setLogins((old) => old + 1);
      return setLoginReason(undefined);
    }
    setLoginReason({ problem: "The session has ended.", advice: "" });
    if (!user) return;
    // Without its views, the page has no edit that could hold back the reload.
    render(null, document.body);
    // The address names the keys and the search of the earlier user.
    if (data) location.replace("/");
    else location.reload();
  };
  useLayoutEffect(() => {
    tabs.onmessage = ({ data: user }: MessageEvent<string | null>) => switchTo(user);
  });
  const resume = (user: string | null): void => {
    tabs.postMessage(user);
    switchTo(user);
  };
  if (loginReason && !data) return <Login onDone={resume} />;
  return (
    <>
      <header>
        <span class="brand">
          <img src="/icon.svg" alt="" width={24} height={24} /> Balsa
        </span>
        <Choice
          look="tabs"
          label="Views"
          options={offered.map(({ id, title }) => [id, title])}
          current={id}
          href={link}
        />
        <span class="source muted" title={data?.source}>
          {data?.user && `${data.user} @ `}
          {data?.source}
        </span>
        {data && <Mode {...data} />}
        {data?.isShared && <button onClick={() => void logOut()}>Log out</button>}
        <IconButton icon="theme" label="Switch between light and dark" onClick={switchTheme} />
      </header>
      <main>
        <h1 class="unseen">{title}</h1>
        <Logins.Provider value={logins}>
          <Await loaded={session}>{(session) => <View params={params} session={session} />}</Await>
        </Logins.Provider>
      </main>
      {loginReason && <Login former={{ user: data?.user ?? "", reason: loginReason }} onDone={resume} />}
    </>
  );
}

takeToken();
applyTheme();
// Another tab has opened a new console on this port, possibly for another cluster.
addEventListener("storage", ({ key }) => key === "token" && location.reload());
render(<App />, document.body);
