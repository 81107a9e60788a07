// Formats numbers and times for people. Values of one kind have a similar width, and no meaningless digits.

const grouped = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });

export const count = (value) => (value == null ? "–" : grouped.format(value));

export const perSecond = (value) => `${count(value)}/s`;

export function bytes(value) {
  if (value == null) return "–";
  const unit = value < 1024 ? 0 : Math.min(3, Math.floor(Math.log2(value) / 10));
  return `${unit ? (value / 1024 ** unit).toFixed(1) : value}\u00a0${["B", "KiB", "MiB", "GiB"][unit]}`;
}

export const clock = (at_s, hasSeconds = true) =>
  new Date(at_s * 1000).toLocaleTimeString("en-GB", { timeStyle: hasSeconds ? "medium" : "short" });

export function moment(at_s) {
  const date = new Date(at_s * 1000);
  const isToday = date.toDateString() === new Date().toDateString();
  const day = isToday ? "" : `${date.getDate()} ${date.toLocaleString("en", { month: "short" })} `;
  return day + clock(at_s);
}

export function duration(seconds) {
  const whole = Math.max(0, Math.floor(seconds));
  const parts = whole < 60 ? [whole, "s"]
    : whole < 3600 ? [Math.floor(whole / 60), "min", whole % 60, "s"]
    : whole < 172800 ? [Math.floor(whole / 3600), "h", Math.floor(whole / 60) % 60, "min"]
    : [Math.floor(whole / 86400), "days"];
  return parts.join("\u00a0"); // so that it stays on one line
}

export function latency(value_s) {
  if (value_s == null) return "–";
  const ms = value_s * 1000;
  if (ms >= 1000) return `${(ms / 1000).toFixed(ms >= 10000 ? 0 : 1)} s`;
  return `${ms.toFixed(ms >= 100 ? 0 : ms >= 10 ? 1 : 2)} ms`;
}
