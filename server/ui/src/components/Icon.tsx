const CIRCLE = "M3 12a9 9 0 1 0 18 0a9 9 0 1 0-18 0";

const PATHS = {
  overview: "M3 12h4l3-8 4 16 3-8h4",
  channels: "M4 6h16M4 12h11M4 18h6",
  exchanges: "M3 7h4l10 10h4M3 17h4L17 7h4M19 5l2 2-2 2M19 15l2 2-2 2",
  groups: "M3 12h18M9 12V5h12M9 12v7h12M19 3l2 2-2 2M19 10l2 2-2 2M19 17l2 2-2 2",
  deadLetters: "M12 19H4V5h16v7M4 6l8 6 8-6M16 16l5 5M21 16l-5 5",
  jobs: "M4 12a8 8 0 0 1 14-5l2 2M20 4v5h-5M20 13a8 8 0 0 1-14 4l-2-2M4 20v-5h5",
  rules: "M3 7l2 2 4-4M3 17l2 2 4-4M13 7h8M13 17h8",
  schedules: `${CIRCLE}M12 7v5l3 2`,
  bindings: "M9 3v5M15 3v5M6 8h12v4a6 6 0 0 1-12 0zM12 18v3",
  cluster: "M9 3h6v6H9zM3 15h6v6H3zM15 15h6v6h-6zM12 9v3M6 15v-3h12v3",
  clients: "M4 5h16v11H4zM9 20h6M12 16v4",
  users: "M8 8a4 4 0 1 0 8 0a4 4 0 1 0-8 0M4 21a8 6 0 0 1 16 0",
  quotas: `${CIRCLE}M12 3v9h9`,
  audit: "M6 3h9l4 4v14H6zM10 12h5M10 16h5",
  config: "M4 7h9M17 7h3M4 17h3M11 17h9M13 4v6h4V4zM7 14v6h4v-6z",
  ok: `${CIRCLE}M8 12l3 3 5-6`,
  info: `${CIRCLE}M12 11v5M12 8v.01`,
  error: `${CIRCLE}M12 7v6M12 16v.01`,
  warning: "M12 4l9.5 16h-19zM12 10v4M12 17v.01",
  lock: "M5 11h14v10H5zM8 11V7a4 4 0 0 1 8 0v4",
  search: "M4 11a7 7 0 1 0 14 0a7 7 0 1 0-14 0M16 16l5 5",
  empty: "M3 13l3-8h12l3 8v6H3zM3 13h5l1 3h6l1-3h5",
  send: "M21 3L3 10l7 4 4 7zM10 14l5-5",
  redrive: "M9 5L4 10l5 5M4 10h11a5 5 0 0 1 0 10h-3",
  plus: "M12 5v14M5 12h14",
  close: "M6 6l12 12M18 6L6 18",
  copy: "M9 9h11v11H9zM5 15H4V4h11v1",
  download: "M12 4v11M7 11l5 5 5-5M5 20h14",
  left: "M15 6l-6 6 6 6",
  right: "M9 6l6 6-6 6",
  menu: "M4 7h16M4 12h16M4 17h16",
  light: "M8 12a4 4 0 1 0 8 0a4 4 0 1 0-8 0M12 2v2M12 20v2M2 12h2M20 12h2M5 5l1 1M18 18l1 1M5 19l1-1M18 6l1-1",
  dark: "M20 14A8 8 0 1 1 10 4a7 7 0 0 0 10 10z",
};

export type IconName = keyof typeof PATHS;

export function Icon({ name }: { name: IconName }) {
  return (
    <svg class="icon" viewBox="0 0 24 24" aria-hidden="true">
      <path d={PATHS[name]} />
    </svg>
  );
}
