// Settings that outlast the page. Where the browser denies storage, they last until a reload.
const fallback = new Map<string, string>();

export function load(name: string): string | null {
  try {
    return localStorage.getItem(name);
  } catch {
    return fallback.get(name) ?? null;
  }
}

export function save(name: string, value: string): void {
  try {
    localStorage.setItem(name, value);
  } catch {
    fallback.set(name, value);
  }
}
