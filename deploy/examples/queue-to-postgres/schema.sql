CREATE TABLE orders (
    id       integer PRIMARY KEY,
    version  integer NOT NULL,
    customer text NOT NULL,
    quantity integer NOT NULL
);
