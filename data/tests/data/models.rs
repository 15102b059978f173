//! A real model. It is downloaded only if `MOBULA_TEST_MODEL` names it, such as all-MiniLM-L6-v2.

use mobula_data::arrow::array::{Array, AsArray, StringArray};
use mobula_data::arrow::datatypes::Float32Type;
use mobula_data::{Batch, Embedder, EmbedderMsg, Model, Pipeline};

use crate::support::{Folder, skipped};

#[tokio::test]
async fn texts_with_similar_meaning_have_similar_embeddings() {
    let Ok(name) = std::env::var("MOBULA_TEST_MODEL") else { return skipped("MOBULA_TEST_MODEL") };
    let (folder, long) = (Folder::new(), "word ".repeat(1_000));
    let texts =
        ["A dog runs in the park.", "Taxes rose.", "The puppy is running outside", "", &long];
    let rows = Batch::from_column(
        "body",
        StringArray::from_iter(texts.map(Some).into_iter().chain([None])),
    )
    .unwrap();
    let pipeline = |model: Model| {
        Pipeline::batches([rows.clone()]).ask(1..=1, Embedder::spec(model), EmbedderMsg::Embed)
    };
    folder.assert_refused(pipeline(Model::new("./missing")), "neither a folder nor the name").await;
    folder
        .assert_refused(
            pipeline(Model::new(folder.path("").to_str().unwrap())),
            "has no onnx/model.onnx",
        )
        .await;
    let model = Model::new(name).column("body");
    folder.run(pipeline(model.clone())).await.unwrap();
    folder.assert_refused(pipeline(model.tokens_max(8)), "its models were").await;
    let vectors = folder.output().await.column("embedding").unwrap().as_fixed_size_list().clone();
    let vector = |row| vectors.value(row).as_primitive::<Float32Type>().values().to_vec();
    let cosine = |a, b| vector(a).iter().zip(vector(b)).map(|(a, b)| a * b).sum::<f32>();
    assert!(cosine(0, 2) > cosine(0, 1) + 0.3);
    assert!((0..5).all(|row| (cosine(row, row) - 1.0).abs() < 1e-4) && vectors.is_null(5));
}
