import { QueryClient, QueryClientProvider } from "@tanstack/react-query";
import { StrictMode } from "react";
import { createRoot } from "react-dom/client";
import { problemOf } from "./api/problem";
import { sessionShare } from "./api/session";
import { App } from "./app";
import "./app.css";

/** Reads are retried after network and server errors only. */
const RETRIES = 2;

const client = new QueryClient({
  defaultOptions: {
    queries: {
      // The event stream keeps the lists up to date (live/live.ts), whatever the browser thinks of its connection.
      staleTime: Number.POSITIVE_INFINITY,
      refetchOnWindowFocus: false,
      refetchOnReconnect: false,
      networkMode: "always",
      retry: (failures, error) => {
        const { status } = problemOf(error);
        return failures < RETRIES && (status === 0 || status >= 500);
      },
    },
    mutations: { networkMode: "always" },
  },
});

sessionShare();

const root = document.getElementById("root");
if (root) {
  createRoot(root).render(
    <StrictMode>
      <QueryClientProvider client={client}>
        <App />
      </QueryClientProvider>
    </StrictMode>,
  );
}
