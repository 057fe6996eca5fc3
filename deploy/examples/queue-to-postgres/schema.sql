CREATE TABLE orders (
    message_id text PRIMARY KEY,
    customer   text NOT NULL,
    quantity   integer NOT NULL,
    body       jsonb NOT NULL
);
