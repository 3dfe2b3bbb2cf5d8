//! A model of the groups' numbers, under random deletions, switches, recoveries and wrong clocks.

use proptest::prelude::*;
use proptest::test_runner::{Config, RngSeed};

use super::*;
use crate::{
    CATALOG_FORMAT, CatalogCommand, ModeSwitchStep, ModeSwitchTarget, NamespaceLimits, Siblings,
    Topology,
};
use tetrarch_model::eventual::DataType;
use tetrarch_model::floor::IndexOffset;
use tetrarch_model::{ClusterId, Incarnation, NodeId};

const NOW_MS: u64 = 1_800_000_000_000;
const YEAR_MS: u64 = 365 * 24 * 60 * 60 * 1_000;

/// A catalog, and groups that commit as fast as the floors allow.
struct Model {
    catalog: Catalog,
    /// The time that the requests carry.
    clock_ms: u64,
    /// The last index and the offset of each group.
    groups: [(u64, IndexOffset); 3],
}

impl Model {
    fn new(format: u64) -> Self {
        let mut catalog = Catalog::default();
        catalog.apply(&CatalogCommand::FoundInFormat {
            format,
            cluster: ClusterId(1),
            nodes: vec![(NodeId(1), "node-1:7001".to_owned(), Incarnation(1))],
            groups: 3,
            replicas: 1,
        });
        let groups = [900, 50, 7].map(|index| (index, IndexOffset::default()));
        Self { catalog, clock_ms: NOW_MS, groups }
    }

    fn apply(&mut self, command: &CatalogCommand) -> u64 {
        let reply = self.catalog.apply_at(command, self.clock_ms);
        assert_eq!(self.catalog.check(), Ok(()));
        assert_eq!(Catalog::decode(&self.catalog.encode()).as_ref(), Ok(&self.catalog));
        let epoch = reply.epoch().unwrap_or_else(|| panic!("{command:?}: {reply:?}"));
        for namespace in self.catalog.deleted_namespaces.clone().into_keys() {
            self.catalog.apply(&CatalogCommand::Purged { namespace });
        }
        epoch
    }

    fn create(&mut self, name: &str, layout: Layout) {
        self.apply(&CatalogCommand::CreateNamespace {
            name: name.to_owned(),
            mode: Mode::Linearizable,
            layout,
            limits: NamespaceLimits::default(),
            quota: None,
            history_ms: 1_000,
            data_type: None,
            topology: Topology::Mesh,
        });
    }

    fn delete(&mut self, name: &str) {
        self.apply(&CatalogCommand::DeleteNamespace { name: name.to_owned() });
    }

    fn recreate(&mut self, name: &str, layout: Layout) {
        self.delete(name);
        self.create(name, layout);
    }

    fn switch(&mut self, name: &str, mode: Mode) {
        let to = ModeSwitchTarget {
            mode,
            layout: Layout::Spread,
            history_ms: 0,
            data_type: (mode == Mode::Eventual).then_some(DataType::Lww),
            topology: Topology::Mesh,
            siblings: Siblings::Refuse,
            began_ms: self.clock_ms,
        };
        let job = self.apply(&CatalogCommand::SwitchNamespace { name: name.to_owned(), to });
        for step in [ModeSwitchStep::Copy, ModeSwitchStep::Seal { keys: 0 }, ModeSwitchStep::Finish]
        {
            self.apply(&CatalogCommand::StepSwitch { name: name.to_owned(), job, step });
        }
    }

    fn floor(&self, name: &str) -> u64 {
        self.catalog.floor_of(self.catalog.namespaces[name].id)
    }

    /// Lets time pass, in which only the first group is busy.
    fn wait(&mut self, ms: u64) {
        self.clock_ms += ms;
        self.groups[0].0 += ms * (ENTRIES_PER_MS - 1);
    }

    /// Takes a lock, and returns its fencing token.
    fn lock(&mut self, name: &str) -> u64 {
        let (id, floor) = (self.catalog.namespaces[name].id, self.floor(name));
        let (index, offset) = &mut self.groups[usize::try_from(id.0 % 3).unwrap()];
        *index += 1;
        if floor == 0 {
            return *index;
        }
        *offset = (*offset).max(IndexOffset::above(floor, *index));
        offset.number(*index)
    }
}

#[derive(Clone, Debug)]
enum Step {
    Recreate(&'static str),
    SwitchThereAndBack(&'static str),
    Wait(u64),
    SetClock(u64),
    /// What a recovery does to the floors, by a clock that is so many years ahead.
    Recover(u64),
}

fn step() -> impl Strategy<Value = Step> {
    let name = || prop_oneof![Just("a"), Just("b")];
    prop_oneof![
        3 => name().prop_map(Step::Recreate),
        2 => name().prop_map(Step::SwitchThereAndBack),
        3 => (0..3_600_000_u64).prop_map(Step::Wait),
        1 => prop_oneof![Just(0), Just(NOW_MS), Just(NOW_MS + 30 * YEAR_MS), Just(999 * YEAR_MS)]
            .prop_map(Step::SetClock),
        1 => (0..2_u64).prop_map(Step::Recover),
    ]
}

/// Returns whether the tokens of each name have risen after every step.
fn tokens_rise(format: u64, steps: &[Step]) -> bool {
    let mut model = Model::new(format);
    let mut tokens = BTreeMap::from([("a", 0), ("b", 0)]);
    tokens.keys().for_each(|name| model.create(name, Layout::Spread));
    for step in steps {
        match *step {
            Step::Recreate(name) => model.recreate(name, Layout::Spread),
            Step::SwitchThereAndBack(name) => {
                model.switch(name, Mode::Eventual);
                model.switch(name, Mode::Linearizable);
            }
            Step::Wait(ms) => model.wait(ms),
            // A clock that is set back to the time of the last floor would hide the time in between.
            Step::SetClock(ms) if ms.abs_diff(model.catalog.highest_number.at_ms) > YEAR_MS => {
                model.clock_ms = ms;
            }
            Step::SetClock(_) => {}
            Step::Recover(years) => {
                let known = tokens.values().copied().max().unwrap();
                let floor = floor_above(known, NOW_MS + years * YEAR_MS).unwrap();
                model.catalog.raise_floors(floor, &BTreeMap::new());
            }
        }
        for (name, last) in &mut tokens {
            let token = model.lock(name);
            if std::mem::replace(last, token) >= token {
                return false;
            }
        }
    }
    true
}

proptest! {
    #![proptest_config(Config { rng_seed: RngSeed::Fixed(7), ..Config::default() })]

    #[test]
    fn tokens_of_a_name_rise_whatever_the_clock(steps in prop::collection::vec(step(), 1..20)) {
        prop_assert!(tokens_rise(CATALOG_FORMAT, &steps));
    }
}

#[test]
fn model_finds_the_falling_tokens_of_format_6() {
    for step in [Step::Recreate("b"), Step::SwitchThereAndBack("b")] {
        let steps = [Step::Wait(1), step];
        assert!(!tokens_rise(6, &steps) && tokens_rise(CATALOG_FORMAT, &steps));
    }
}

#[test]
fn only_a_successor_gets_a_floor_also_after_an_upgrade() {
    let mut model = Model::new(6);
    model.create("a", Layout::Spread);
    model.delete("a");
    model.apply(&CatalogCommand::Finalize { format: CATALOG_FORMAT });
    model.create("a", Layout::Spread);
    model.create("b", Layout::Spread);
    assert_eq!([model.floor("a"), model.floor("b")], [NOW_MS * 1_000, 0]);
}

#[test]
fn revisions_of_etcd_rise_and_keep_14_digits() {
    let mut model = Model::new(CATALOG_FORMAT);
    model.create("a", Layout::Etcd);
    for round in 0..300 {
        let before = model.floor("a");
        // The clocks of the nodes differ a little.
        model.clock_ms = NOW_MS + round * 10 - round % 2 * 50;
        model.recreate("a", Layout::Etcd);
        assert!((before + 1_000..SHORT_REVISION_MAX / 10).contains(&model.floor("a")), "{round}");
    }
}

#[test]
fn deleted_names_take_limited_space() {
    let mut model = Model::new(CATALOG_FORMAT);
    for number in 0..3_000 {
        let name = format!("name-{number}");
        model.create(&name, if number % 2 == 0 { Layout::Spread } else { Layout::Etcd });
        model.delete(&name);
    }
    assert!(model.catalog.encode().len() < 4_096);
}
