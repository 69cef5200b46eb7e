// Users and roles with their permissions.
import type { JSX } from "preact";
import type { Access as State, Permission } from "../api";
import { useCall } from "../lib/hooks";
import { link } from "../lib/route";
import { Badge, Card, Empty, Table } from "../parts/basics";
import { Await } from "../parts/notice";

const TYPES = { READ: "read", WRITE: "write", READWRITE: "read, write" };

export function Access(): JSX.Element {
  return <Await loaded={useCall("access", {})}>{(state) => <Lists {...state} />}</Await>;
}

function Lists({ isEnabled, isPartial, users, roles }: State): JSX.Element {
  const row = (name: string, related: string[], roleNames: string[]): JSX.Element => {
    const permissions = roles
      .filter(({ name }) => roleNames.includes(name))
      .flatMap((role) => role.permissions);
    return (
      <tr key={name}>
        <td>
          <strong>{name}</strong>
        </td>
        <td>
          {related.length ? (
            related.map((name) => <Badge key={name}>{name}</Badge>)
          ) : (
            <span class="muted">none</span>
          )}
        </td>
        <td>
          {roleNames.includes("root") ? (
            <Badge tone="warning">everything</Badge>
          ) : permissions.length ? (
            permissions.map((permission, at) => (
              <div key={at}>
                <Badge tone={permission.type === "READ" ? "note" : "warning"}>{TYPES[permission.type]}</Badge>{" "}
                {scope(permission)}
              </div>
            ))
          ) : (
            <span class="muted">none</span>
          )}
        </td>
      </tr>
    );
  };
  const holders = (role: string): string[] =>
    users.filter(({ roles }) => roles.includes(role)).map(({ name }) => name);
  return (
    <div class="access">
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
      </div>
      <Card title="Users">
        {users.length ? (
          <Table label="Users" columns={["User", "Roles", "Permissions"]}>
            {users.map(({ name, roles }) => row(name, roles, roles))}
          </Table>
        ) : (
          <Empty>There are no users.</Empty>
        )}
      </Card>
      <Card title="Roles">
        {roles.length ? (
          <Table label="Roles" columns={["Role", "Users", "Permissions"]}>
            {roles.map(({ name }) => row(name, holders(name), [name]))}
          </Table>
        ) : (
          <Empty>There are no roles.</Empty>
        )}
      </Card>
    </div>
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
