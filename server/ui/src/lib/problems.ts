import type { Finding } from "../api/types";

/** Counts the problems of an overview, also those that it does not list. */
export const countProblems = (findings: Finding[]) => findings.reduce((sum, { omitted }) => sum + (omitted ?? 1), 0);
