//! What a seed chooses, and the resource files that follow from it.

use outrigger_resilience::sticky_key;

pub(super) const CUSTOMERS: u64 = 8;

/// An order. Its number decides what is to become of it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Order(pub(super) u64);

impl Order {
    pub(super) fn customer(self) -> u64 {
        self.0 % CUSTOMERS
    }

    /// As the saga calculates it from the price and the shipping.
    pub(super) fn cents(self) -> i64 {
        (self.0.cast_signed() + 1) * 100 + 450
    }

    pub(super) fn is_declined(self) -> bool {
        self.0 % 11 == 1
    }

    pub(super) fn is_sold_out(self) -> bool {
        self.0 % 7 == 2
    }

    /// Its charge takes longer than the saga waits.
    pub(super) fn is_slow(self) -> bool {
        self.0 % 13 == 3
    }

    /// The first attempt at its charge fails after the commit.
    pub(super) fn stumbles(self) -> bool {
        self.0 % 5 == 4
    }

    pub(super) fn completes(self) -> bool {
        !self.is_declined() && !self.is_sold_out() && !self.is_slow()
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Disturbance {
    Rollout {
        is_good: bool,
    },
    /// The steps get other names.
    EditDocument,
    KillNode(usize),
    /// The handlers of its app go on.
    KillRuntime(usize),
    /// The three nodes come first, and then the two hosts of apps.
    Cut {
        machine: usize,
        seconds: u64,
    },
    /// The first clock is that of a node, and the others are those of app runtimes.
    WrongClock {
        clock: usize,
        seconds: i64,
    },
}

/// A guarantee that is taken away, to show that the audit notices.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Planted {
    EffectWithoutKey,
    CompensationDoesNotWait,
    NoRetry,
    ProjectionSkips,
}

#[derive(Clone, Debug)]
pub(super) struct Plan {
    /// Each of these is a piece of YAML.
    pub(super) route: &'static str,
    pub(super) keys: &'static str,
    pub(super) charge: &'static str,
    pub(super) ship: &'static str,
    pub(super) outbox: &'static str,
    pub(super) policy: &'static str,
    /// The options of the actor type, as JSON.
    pub(super) actors: &'static str,
    pub(super) appends_by_version: bool,
    pub(super) steps: &'static str,
    /// What a bad version responds with.
    pub(super) bad_status: u16,
    pub(super) disturbances: Vec<Disturbance>,
    pub(super) planted: Option<Planted>,
}

struct Dice(u64);

impl Dice {
    fn below(&mut self, end: usize) -> usize {
        self.0 += 1;
        sticky_key(&self.0.to_le_bytes()) as usize % end
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }

    fn disturbance(&mut self) -> Disturbance {
        match self.below(7) {
            0 => Disturbance::EditDocument,
            1 => Disturbance::KillNode(self.below(3)),
            2 | 3 => Disturbance::KillRuntime(self.below(4)),
            4 | 5 => Disturbance::Cut { machine: self.below(5), seconds: self.pick(&[2, 7, 16]) },
            _ => Disturbance::WrongClock {
                clock: self.below(5),
                seconds: self.pick(&[-7_200, 6, 2 * 86_400]),
            },
        }
    }
}

impl Plan {
    pub(super) fn of(seed: u64) -> Self {
        let mut dice = Dice(seed << 32);
        let mut disturbances = Vec::from_iter((0..4).map(|_| dice.disturbance()));
        disturbances
            .insert(dice.below(3), Disturbance::Rollout { is_good: dice.pick(&[false, true]) });
        Self {
            route: dice.pick(&["", "timeouts: {request: 2s}"]),
            keys: dice.pick(&[
                "",
                "scopeHeaders: [x-customer]",
                "paths: [/orders, /actors], required: true",
            ]),
            charge: dice.pick(&[
                "",
                "retry: {initialInterval: 1s}",
                "locks: {store: statestore, keys: ['receipt-${input.id}']}",
            ]),
            ship: dice.pick(&["", "pivot: true"]),
            outbox: dice.pick(&["", "{name: keyPrefix, value: none}"]),
            policy: dice
                .pick(&["timeout: long", "timeout: long, retry: twice, circuitBreaker: quick"]),
            actors: dice
                .pick(&[r#""actorIdleTimeout": "1s""#, r#""reentrancy": {"enabled": true}"#]),
            appends_by_version: dice.pick(&[false, true]),
            steps: dice.pick(&["25%:3s", "50%:2s", "80%:10m"]),
            bad_status: dice.pick(&[500, 503, 401, 404, 429]),
            disturbances,
            planted: None,
        }
    }

    pub(super) fn routes(&self) -> String {
        let rule = format!("backendRefs: [{{name: shop}}], {}", self.route);
        format!(
            "apiVersion: gateway.networking.k8s.io/v1\nkind: HTTPRoute\nmetadata: {{name: orders}}\nspec: {{rules: [{{{rule}}}]}}"
        )
    }

    pub(super) fn configuration(&self) -> String {
        let keys = format!(
            "onInterruption: repeat, enabled: {}, {}",
            self.planted != Some(Planted::CompensationDoesNotWait),
            self.keys
        );
        format!(
            "apiVersion: dapr.io/v1alpha1\nkind: Configuration\nmetadata: {{name: keys}}\nspec: {{idempotency: {{{keys}}}}}"
        )
    }

    pub(super) fn resources(&self, edition: u32) -> String {
        let charge = if self.planted == Some(Planted::NoRetry) {
            "retry: {attempts: 1}"
        } else {
            self.charge
        };
        [
            ("EDITION", &*edition.to_string()),
            ("CHARGE", charge),
            ("SHIP", self.ship),
            ("OUTBOX", self.outbox),
            ("POLICY", self.policy),
        ]
        .iter()
        .fold(RESOURCES.to_owned(), |text, (name, value)| text.replace(name, value))
    }
}

const RESOURCES: &str = r#"
apiVersion: dapr.io/v1alpha1
kind: Component
metadata: {name: pubsub}
spec: {type: pubsub.outrigger, version: v1, metadata: [{name: streams, value: ledger}]}
---
apiVersion: dapr.io/v1alpha1
kind: Component
metadata: {name: statestore}
spec: {type: state.outrigger, version: v1, metadata: [{name: actorStateStore, value: "true"}]}
---
apiVersion: dapr.io/v1alpha1
kind: Component
metadata: {name: accounts}
scopes: [pay]
spec:
  type: state.outrigger
  version: v1
  metadata: [{name: outboxPublishPubsub, value: pubsub}, {name: outboxPublishTopic, value: payments}, OUTBOX]
---
apiVersion: dapr.io/v1alpha1
kind: Resiliency
metadata: {name: calls}
spec:
  policies:
    timeouts: {long: 20s}
    retries: {twice: {policy: constant, duration: 100ms, maxRetries: 2}}
    circuitBreakers: {quick: {timeout: 2s, trip: consecutiveFailures > 2}}
  targets: {apps: {pay: {POLICY}}}
---
apiVersion: outrigger.dev/v1
kind: Saga
metadata: {name: order}
scopes: [shop]
spec:
  steps:
    - name: chargeEDITION
      when: "!input.isSlow"
      call: {app: pay, path: /charge, headers: {x-customer: "${input.customer}"}}
      input: {id: "${input.id}", cents: "${int(math.round((input.price + input.shipping) * 100))}"}
      compensate: {call: {app: pay, path: /refund}}
      CHARGE
    - name: hastyEDITION
      when: input.isSlow
      call: {app: pay, path: /charge, headers: {x-customer: "${input.customer}"}}
      input: {id: "${input.id}", cents: "${int(math.round((input.price + input.shipping) * 100))}"}
      compensate: {call: {app: pay, path: /refund}}
      timeout: 1s
    - name: shipEDITION
      call: {app: shop, path: /ship}
      SHIP
"#;
