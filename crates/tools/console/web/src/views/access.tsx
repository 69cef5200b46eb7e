// Users and roles with their permissions.
import type { JSX } from "preact";
import { useState } from "preact/hooks";
import type { Permission, Access as State, Step } from "../api";
import { useCall } from "../lib/hooks";
import { link, type ViewProps } from "../lib/route";
import { mayAdminister } from "../lib/session";
import { Badge, Card, Empty, Table } from "../parts/basics";
import { Await, ReadAt } from "../parts/notice";
import { StepButton, StepDialog } from "./admin";

const TYPES = { READ: "read", WRITE: "write", READWRITE: "read, write" };
const NONE = <span class="muted">none</span>;

interface Props extends State {
  /** Begins a change. Missing if the user may make none. */
  open?: (step: Step) => void;
}

export function Access({ session }: ViewProps): JSX.Element {
  const [epoch, setEpoch] = useState(0);
  const [step, setStep] = useState<Step>();
  const loaded = useCall("access", {}, { epoch });
  const open = mayAdminister(session) ? setStep : undefined;
  const close = (): void => {
    setStep(undefined);
    setEpoch(epoch + 1);
  };
  return (
    <>
      <Await loaded={loaded}>
        {(state) => (
          <div class="access">
            <Summary {...state} readAt={loaded.readAt} />
            <Users {...state} open={open} />
            <Roles {...state} open={open} />
          </div>
        )}
      </Await>
      {step && <StepDialog step={step} roles={loaded.data && grantable(loaded.data)} onClose={close} />}
    </>
  );
}

/** The role root can be granted without being added, and comes last so that it is no default. */
function grantable({ roles }: State): string[] {
  return [...roles.map(({ name }) => name).filter((name) => name !== "root"), "root"];
}

function Summary({ isEnabled, isPartial, readAt }: State & { readAt?: number }): JSX.Element {
  return (
    <div class={isEnabled ? "notice good" : "notice note"}>
      <p>
        <strong>Authentication is {isEnabled ? "enabled" : "disabled"}.</strong>{" "}
        {!isEnabled && (
          <>
            Every client that can connect may do everything, until <code>etcdctl auth enable</code>.
          </>
        )}
        {isPartial && "Only your own user and roles are shown. Listing the others takes the role root."}
      </p>
      <ReadAt readAt={readAt} />
    </div>
  );
}

function Users({ open, ...state }: Props): JSX.Element {
  const add = open && <StepButton step={{ action: "addUser", user: "", hasPassword: true }} open={open} />;
  return (
    <Card title="Users" tools={add}>
      {state.users.length ? (
        <Table label="Users" columns={["User", "Roles", "Permissions"]}>
          {state.users.map(({ name: user, roles }) => (
            <tr key={user}>
              <td>
                <strong>{user}</strong>
                {open && (
                  <div>
                    <StepButton step={{ action: "setPassword", user }} subject={`of ${user}`} open={open} />
                    <StepButton
                      step={{ action: "deleteUser", user }}
                      text="Delete"
                      subject={user}
                      open={open}
                    />
                  </div>
                )}
              </td>
              <td>
                {roles.map((role) => (
                  <span key={role} class="granted">
                    <Badge>{role}</Badge>
                    {open && (
                      <StepButton
                        step={{ action: "revokeRole", user, role }}
                        text="Revoke"
                        subject={`${role} from ${user}`}
                        open={open}
                      />
                    )}
                  </span>
                ))}
                {!roles.length && NONE}
                {open && (
                  <div>
                    <StepButton
                      step={{ action: "grantRole", user, role: "" }}
                      subject={`to ${user}`}
                      open={open}
                    />
                  </div>
                )}
              </td>
              <td>
                <Permissions state={state} roles={roles} />
              </td>
            </tr>
          ))}
        </Table>
      ) : (
        <Empty>There are no users.</Empty>
      )}
    </Card>
  );
}

function Roles({ open, ...state }: Props): JSX.Element {
  const add = open && <StepButton step={{ action: "addRole", role: "" }} open={open} />;
  return (
    <Card title="Roles" tools={add}>
      {state.roles.length ? (
        <Table label="Roles" columns={["Role", "Users", "Permissions"]}>
          {state.roles.map(({ name: role }) => {
            const holders = state.users.filter(({ roles }) => roles.includes(role));
            return (
              <tr key={role}>
                <td>
                  <strong>{role}</strong>
                  {open && (
                    <div>
                      <StepButton
                        step={{ action: "deleteRole", role }}
                        text="Delete"
                        subject={role}
                        open={open}
                      />
                    </div>
                  )}
                </td>
                <td>{holders.length ? holders.map(({ name }) => <Badge key={name}>{name}</Badge>) : NONE}</td>
                <td>
                  <Permissions state={state} roles={[role]} open={open} />
                  {open && role !== "root" && (
                    <div>
                      <StepButton
                        step={{ action: "grantPrefix", role, prefix: "", access: "read" }}
                        subject={`to ${role}`}
                        open={open}
                      />
                    </div>
                  )}
                </td>
              </tr>
            );
          })}
        </Table>
      ) : (
        <Empty>There are no roles.</Empty>
      )}
    </Card>
  );
}

function Permissions({
  state,
  roles,
  open,
}: { state: State; roles: string[] } & Pick<Props, "open">): JSX.Element {
  if (roles.includes("root")) return <Badge tone="warning">everything</Badge>;
  const granted = state.roles
    .filter(({ name }) => roles.includes(name))
    .flatMap(({ name, permissions }) => permissions.map((permission) => ({ role: name, ...permission })));
  if (!granted.length) return NONE;
  return (
    <>
      {granted.map(({ role, ...permission }, at) => (
        <div key={at}>
          <Badge tone={permission.type === "READ" ? "note" : "warning"}>{TYPES[permission.type]}</Badge>{" "}
          {scope(permission)}{" "}
          {open && (
            <StepButton
              step={{ action: "revokePermission", role, key: permission.key, end: permission.end }}
              text="Revoke"
              subject={`${permission.key} from ${role}`}
              open={open}
            />
          )}
        </div>
      ))}
    </>
  );
}

function scope({ scope, key, end }: Permission): JSX.Element {
  switch (scope) {
    case "all":
      return <>all keys</>;
    case "key":
    case "prefix":
      return (
        <>
          {scope}{" "}
          <a class="data" href={link("keys", { [scope]: key })}>
            {key}
          </a>
        </>
      );
    case "from":
      return (
        <>
          all keys from <span class="data">{key}</span>
        </>
      );
    case "range":
      return (
        <>
          keys from <span class="data">{key}</span> to before <span class="data">{end}</span>
        </>
      );
  }
}
