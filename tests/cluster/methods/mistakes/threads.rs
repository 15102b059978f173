//! A future that is not `Send`.

struct Pinned;

#[mobula::actor]
impl Pinned {
    pub async fn wait(&self) { // error: cannot be sent between threads
        let shared = std::rc::Rc::new(7);
        async {}.await;
        drop(shared);
    }
}
