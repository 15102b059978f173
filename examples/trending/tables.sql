CREATE TABLE top_items (
    category text,
    window_start timestamptz,
    window_end timestamptz,
    rank integer,
    item text,
    clicks bigint,
    users bigint,
    PRIMARY KEY (category, window_start, rank)
);

CREATE TABLE visits (
    user_id bigint,
    window_start timestamptz,
    window_end timestamptz,
    items text[],
    PRIMARY KEY (user_id, window_start)
);
