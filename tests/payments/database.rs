//! A primary and a standby that can change places.

use test_support::Postgres;

pub(crate) struct Database {
    primary: Postgres,
    standby: Postgres,
    location: String,
}

impl Database {
    /// Skips the test if PostgreSQL is not installed.
    pub(crate) fn new() -> Option<Self> {
        let (primary, standby) = (Postgres::for_test()?, Postgres::for_test()?);
        let copy = r#"pg_ctl stop -m immediate && rm -r data && pg_basebackup -h "$1" -U test -c fast -D data"#;
        standby.run(copy, &[&primary.folder()]);
        let location =
            format!("host={},{} user=test dbname=postgres", primary.folder(), standby.folder());
        let database = Self { primary, standby, location };
        database.start_standby();
        Some(database)
    }

    pub(crate) fn location(&self) -> String {
        self.location.clone()
    }

    /// A primary that stops in order has sent everything to its standby.
    pub(crate) fn switch_over(&mut self) {
        let streaming = "SELECT state FROM pg_stat_replication";
        mobula::testing::eventually_blocking(|| self.query(streaming) == ["streaming"]);
        self.primary.run("pg_ctl stop -m fast", &[]);
        self.standby.run("pg_ctl promote", &[]);
        std::mem::swap(&mut self.primary, &mut self.standby);
        self.start_standby();
    }

    /// Returns the rows, with `|` between their columns.
    pub(crate) fn query(&self, sql: &str) -> Vec<String> {
        let output = self.primary.run(r#"psql -qtA -U test -d postgres -c "$1""#, &[sql]);
        output.lines().map(str::to_owned).collect()
    }

    fn start_standby(&self) {
        let follow = r#"touch data/standby.signal && printf "primary_conninfo = 'host=%s user=test'\nwal_keep_size = 1GB\n" "$1" > data/postgresql.auto.conf"#;
        self.standby.run(follow, &[&self.primary.folder()]);
        self.standby.start();
    }
}
