//! A future that would use the actor while that handles other messages.

struct Clock(u64);

#[mobula::actor]
impl Clock {
    pub fn later(&self) -> impl Future<Output = u64> {
        async move { self.0 } // error: `self` escapes the method body
    }
}
