"""Teaches a small language model by reinforcement to name the larger of two numbers.

Rollout actors sample answers with the newest weights, and a gang of learners moves the model towards the
answers that were right. Any node can be killed meanwhile. It needs PyTorch and Transformers.

    mobula run -n 3 -- mobula node --cpus 2
    python examples/training/post_train.py --checkpoints runs/larger
"""

import argparse
import os
import random
import re
from statistics import mean
from typing import Any

import mobula
import torch
from mobula.train import Report, Worker
from transformers import AutoModelForCausalLM, AutoTokenizer, logging

ROLLOUTS = 2
LEARNERS = 2
QUESTIONS = 4  # for each rollout actor and step
ANSWERS = 8  # for each question
ANSWER_TOKENS = 2
LEARNING_RATE = 5e-4


def ask(dice: random.Random) -> tuple[str, int]:
    """Returns a question and its right answer."""
    first, second = dice.sample(range(1, 10), 2)
    return f"The larger of {first} and {second} is number", max(first, second)


def reward(answer: str, right: int) -> float:
    """An answer is right if it names that number, and no other."""
    return float(re.findall(r"\d+", answer) == [str(right)])


def load_model(name: str) -> Any:
    """Only the last block learns, which keeps a step short on a processor."""
    logging.disable_progress_bar()
    model = AutoModelForCausalLM.from_pretrained(name, dtype=torch.float32).requires_grad_(False)
    blocks = next(module for module in model.modules() if isinstance(module, torch.nn.ModuleList))
    blocks[-1].requires_grad_(True)
    return model


def weights_of(model: Any) -> dict[str, torch.Tensor]:
    return {name: weight.detach() for name, weight in model.named_parameters() if weight.requires_grad}


class Rollout:
    """Each call brings its weights, so it can be repeated after a restart on another node."""

    def __init__(self, name: str) -> None:
        self.model, self.tokenizer = load_model(name), AutoTokenizer.from_pretrained(name)

    def sample(self, weights: dict[str, torch.Tensor], step: int) -> tuple[Any, Any]:
        """Returns the tokens of each question with an answer, and a row of rewards for each question."""
        self.model.load_state_dict(weights, strict=False)
        dice = random.Random(f"{step} {os.environ['RANK']}")
        torch.manual_seed(dice.getrandbits(32))
        questions, solutions = zip(*[it for _ in range(QUESTIONS) for it in [ask(dice)] * ANSWERS])
        tokens = self.model.generate(
            **self.tokenizer(questions, return_tensors="pt"),
            do_sample=True,
            top_k=0,
            max_new_tokens=ANSWER_TOKENS,
            eos_token_id=None,
        )
        answers = self.tokenizer.batch_decode(tokens[:, -ANSWER_TOKENS:])
        return tokens, torch.tensor(list(map(reward, answers, solutions))).view(QUESTIONS, ANSWERS)


def loss_of(model: Any, tokens: Any, rewards: Any) -> Any:
    """The policy gradient, with the mean reward of a question as the baseline of its answers."""
    advantages = (rewards - rewards.mean(1, keepdim=True)).flatten()
    logits = model(tokens[:, :-1], logits_to_keep=ANSWER_TOKENS).logits
    chosen = logits.log_softmax(-1).gather(2, tokens[:, -ANSWER_TOKENS:, None])
    return -(chosen.sum((1, 2)) * advantages).mean()


def learn(me: Worker, name: str, rollouts: Any, steps: int) -> None:
    """Runs on each learner. After a failure, all of them start again from the last reported state."""
    torch.distributed.init_process_group("gloo")
    model = load_model(name)
    learning = [weight for weight in model.parameters() if weight.requires_grad]
    optimizer = torch.optim.Adam(learning, LEARNING_RATE)
    if me.restored:
        model.load_state_dict(me.restored["weights"], strict=False)
        optimizer.load_state_dict(me.restored["optimizer"])
    for step in range(me.first_step, steps):
        batches: list[Any] = [None] * len(rollouts)
        if me.rank == 0:
            # The weights are stored once. Each node fetches them once, and passes them on to others.
            batches = mobula.get(rollouts.sample.remote(weights_of(model), step))
        torch.distributed.broadcast_object_list(batches)
        optimizer.zero_grad()
        for batch in batches[me.rank :: me.size]:
            loss_of(model, *batch).backward()
        for weight in learning:
            torch.distributed.all_reduce(weight.grad)
        optimizer.step()
        if me.rank == 0:
            state = {"weights": weights_of(model), "optimizer": optimizer.state_dict()}
            me.report(step, reward=torch.cat([rewards for _, rewards in batches]).mean().item(), state=state)
    torch.distributed.destroy_process_group()


def show(report: Report) -> None:
    print(f"step {report.step:3}: reward {report.metrics['reward']:.3f}", flush=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument(
        "--model", default="distilbert/distilgpt2", help="a name on Hugging Face, or a folder"
    )
    parser.add_argument("--steps", type=int, default=20)
    parser.add_argument("--checkpoints", help="a folder or s3://bucket/prefix, from which a run continues")
    parser.add_argument("--network", action="store_true", help="lets learners on different hosts connect")
    flags = parser.parse_args()

    mobula.init()
    if sum(node["cpus"] for node in mobula.status()["nodes"]) < ROLLOUTS + LEARNERS:
        parser.error(f"it needs {ROLLOUTS + LEARNERS} cores: start `mobula run -n 3 -- mobula node --cpus 2`")
    supervised = mobula.actor(Rollout, cpus=1, restarts=5, retries=5)
    rollouts = supervised.group(ROLLOUTS, layout="spread").remote(flags.model)
    result = mobula.train.run(
        learn,
        args=[flags.model, rollouts, flags.steps],
        workers=LEARNERS,
        restarts=10,
        network=flags.network,
        checkpoints=flags.checkpoints,
        on_report=show,
    )
    rewards = [report.metrics["reward"] for report in result.reports]
    print(f"the reward went from {mean(rewards[:5]):.3f} to {mean(rewards[-5:]):.3f}")
    print(f"the learners were restarted {len(result.failures)} times")


if __name__ == "__main__":
    main()
